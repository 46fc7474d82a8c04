// Shows where the opened key or the chosen bundle lives: the copy on each of its owners, from /v2/explain.

/** @typedef {Pick<OpenedKey, 'space' | 'key' | 'sortKey' | 'first'>} Owned */

const ownerRequests = new Latest();
let isAskingOwners = false;

/** Equal copies have equal marks: the hash of a quorum key's record, or the ballot of a register. */
const mark = copy => copy.hash ?? copy.accepted?.ballot;
const isUnseen = copy => !copy.version_vector?.length && !copy.accepted;

function clearOwners() {
  ownerRequests.cancel();
  isAskingOwners = false;
  $('place').hidden = true;
  empty('place-title', 'verdict', 'owners', 'kept');
  $('walk')?.replaceChildren();
}

/**
 * All keys of a bundle have the same owners, so any name finds them.
 * @returns {Owned | null}
 */
function chosenBundle() {
  return chosenSpace !== null && isBundle(chosenSpace) ? { space: chosenSpace, key: '', sortKey: null, first: null } : null;
}

async function loadOwners() {
  const view = opened ?? chosenBundle();
  if (!view || access !== 'admin' || (view.space === 'items' && view.sortKey === null)) return;
  const signal = ownerRequests.begin();
  const query = { key: view.key, db: isDatabase(view.space) ? view.space : null, sort: view.sortKey };
  isAskingOwners = true;
  try {
    drawOwners(view, await ask(withQuery('v2/explain', query), signal));
  } catch (error) {
    if (signal.aborted) return;
    clearOwners();
    $('verdict').append(errorText(error));
  }
  isAskingOwners = false;
  const subject = isBundle(view.space) ? [`the bundle of database ${view.space}`]
    : view.sortKey === null ? [nameView(view.key)] : ['the item ', nameView(view.sortKey)];
  $('place-title').replaceChildren('Where ', ...subject, ' lives');
  $('place').hidden = false;
}

/** A request may wait for a silent owner. It is left to finish, because each change of a busy key would cancel it. */
function refreshOwners() {
  if (!isAskingOwners) loadOwners();
}

/** @param {Owned} view */
function drawOwners(view, found) {
  const owners = found.owners ?? found.acceptors;
  const intact = owners.filter(owner => owner.state === 'up' && !owner.damaged);
  const marks = intact.map(mark);
  const usual = marks.find((one, place) => marks.indexOf(one) !== place) ?? marks[0];
  $('owners').replaceChildren(...owners.map((owner, place) => {
    const how = owner.state === 'down' ? 'down' : owner.damaged || mark(owner) !== usual ? 'odd' : '';
    return make('li', { class: how, 'data-owner': owner.server },
      make('h3', {}, paint(make('span', { class: 'swatch' }), owner.server), owner.server),
      make('p', { class: 'soft' }, [`Owner ${place + 1}`, servers.get(owner.server)?.datacenter].filter(Boolean).join(' in ')),
      ...describeCopy(view, owner),
      ...owner.voting && owner.voting !== 'yes' ? [make('p', {}, 'does not vote')] : []);
  }));
  const siblings = Math.max(0, ...intact.map(owner => owner.siblings?.length ?? 0));
  const conflict = siblings > 1 && !isMerging(view.space, view.first?.kind) ? ` It has ${siblings} siblings.` : '';
  write($('verdict'), verdict(view.space, owners.length, intact) + conflict);
  const keepers = (found.others ?? []).filter(other => other.hints?.length).map(other => other.server);
  const keep = keepers.length === 1 ? 'keeps' : 'keep';
  write($('kept'), keepers.length ? `${keepers.join(', ')} ${keep} writes of this key for an owner that has missed them.` : '');
  drawWalk(found.position, owners);
}

/**
 * @param {Space} space
 * @param {number} ownerCount
 */
function verdict(space, ownerCount, intact) {
  if (!intact.length) return 'No owner answers.';
  if (intact.every(isUnseen) && isBundle(space)) return 'Its keys will live on these servers.';
  if (intact.every(isUnseen)) return `Under “${spaceName(space)}”, a key of this name would live on these servers.`;
  if (intact.length === 1) return ownerCount === 1 ? 'There is one copy.' : 'The one owner that answers has this record.';
  const all = intact.length === ownerCount ? 'All owners' : `The ${intact.length} owners that answer`;
  return new Set(intact.map(mark)).size === 1 ? `${all} hold the same record.`
    : `${all} hold different records. The next read makes them equal.`;
}

/** @param {Owned} view */
function describeCopy({ space, first }, copy) {
  if (copy.state === 'down') return [make('p', {}, 'does not answer')];
  if (copy.damaged) return [make('p', {}, 'corrupt, being repaired')];
  if (isUnseen(copy)) return [make('p', { class: 'soft' }, 'has no copy')];
  if (copy.accepted) return describeRegister(copy, isBundle(space) ? 'bundle' : first?.kind === 'lock' ? 'lock' : copy.accepted.type);
  // The siblings of a key that merges are the parts of one value.
  const lines = isMerging(space, first?.kind)
    ? [`${first?.kind} that merges, ${bytes(sum(copy.siblings, sibling => sibling.bytes))}`]
    : copy.siblings.map(sibling => describeSibling(sibling, copy.clock_ms));
  return [...lines.map(line => make('p', {}, line)), make('p', { class: 'hash', title: copy.hash }, `checksum ${copy.hash.slice(0, 8)}`)];
}

function describeSibling({ state, bytes: size, written_ms: written, expired, expires_ms: expires }, clock) {
  const what = expired ? 'expired value' : state === 'value' ? `value of ${bytes(size)}` : 'deletion';
  const when = written ? `, ${time(clock - written)} ago` : '';
  const end = expires && !expired ? `, expires in ${time(expires - clock)}` : '';
  return what + when + end;
}

function describeRegister({ accepted: { type, bytes: size, expires_ms: expires, ballot, version }, promise }, kind) {
  return [type ? make('p', {}, `${kind} of ${bytes(size)}`, ...expiryAfterFacts(expires)) : make('p', {}, 'deletion'),
    make('p', { class: 'hash', title: `ballot ${ballot}, promise ${promise}` }, `version ${version}`)];
}
