// The opened key: reads it a page at a time, and again when it changes.

const EVENT_PAUSE_MS = 1000;
const RECONNECT_PAUSE_MS = 3000;
/** An event carries the whole value, so a larger key is read only on demand. */
const FOLLOWED_BYTES_MAX = 64_000;

const valueRequests = new Latest();
const eventRequests = new Latest();

/**
 * @typedef {object} OpenedKey
 * @property {Space} space
 * @property {string} key
 * @property {ValuePage | null} first The first page, if it is shown.
 * @property {string | null} cursor
 * @property {boolean} isPaged The user has asked for more pages, which an event must not take away.
 * @property {string | null} sortKey The item whose owners are shown.
 */

/** @type {OpenedKey | null} */
let opened = null;

function closeKey() {
  valueRequests.cancel();
  eventRequests.cancel();
  opened = null;
  empty('name', 'summary', 'value', 'shown');
  clearOwners();
  $('opened').hidden = true;
  $('more-value').hidden = true;
  $('unopened').hidden = false;
}

/**
 * @param {Space} space
 * @param {string} key
 */
async function openKey(space, key) {
  closeKey();
  const view = { space, key, first: null, cursor: null, isPaged: false, sortKey: null };
  opened = view;
  $('name').append(spellingView(key));
  $('opened').hidden = false;
  $('unopened').hidden = true;
  write($('shown'), 'Reading…');
  await readFirstPage(view);
  if (opened === view) followEvents();
}

/**
 * @param {Space} space
 * @param {Record<string, string | null>} query
 * @param {AbortSignal} signal
 * @returns {Promise<ValuePage>}
 */
const askValue = (space, query, signal) => ask(withQuery(`v2/browse/${space}/value`, query), signal);

/** @param {OpenedKey} view */
async function readFirstPage(view) {
  const signal = valueRequests.begin();
  try {
    drawFirstPage(view, await askValue(view.space, { key: view.key }, signal));
  } catch (error) {
    if (signal.aborted) return;
    if (error.status === 404) await drawAbsence(view, signal);
    else $('shown').replaceChildren(view.first ? 'The value may be stale. ' : '', errorText(error));
  }
  if (!signal.aborted) refreshOwners();
}

/**
 * What the view of a value shows. The expiry of the key, and so of a single value, is in the line above it.
 * @param {ValuePage | null} page
 */
function contentOf(page) {
  const values = page?.values?.length === 1 ? { ...page.values[0], expires_ms: null } : page?.values;
  return JSON.stringify({ ...page, values, expires_ms: null, now_ms: null });
}

/**
 * @param {OpenedKey} view
 * @param {ValuePage} page
 */
function drawFirstPage(view, page) {
  // Drawing the same again would drop the user's selection.
  if (view.isPaged || contentOf(page) !== contentOf(view.first)) redraw($('value'), valueView(page));
  view.first = page;
  view.isPaged = false;
  if (page.items?.length) view.sortKey ??= spell(page.items[0].sort);
  finishPage(view, page);
}

const pagedRows = () => $('value').querySelector('table:last-child tbody');
const shownRowCount = () => pagedRows()?.childElementCount ?? 0;

/**
 * Starts over if the key has changed so much that the next page does not continue the rows shown.
 * @param {OpenedKey} view
 */
async function readNextPage(view) {
  const signal = valueRequests.begin();
  view.isPaged = true;
  write($('shown'), 'Reading…');
  try {
    const page = await askValue(view.space, { key: view.key, cursor: view.cursor }, signal);
    const rows = valueRows(page);
    const hasShrunk = !page.has_more && shownRowCount() + rows.length > (page.count ?? 0);
    if (hasShrunk || page.kind !== view.first?.kind) return readFirstPage(view);
    pagedRows()?.append(...rows);
    rows[0]?.scrollIntoView({ block: 'nearest' });
    finishPage(view, page);
  } catch (error) {
    if (signal.aborted) return;
    // The cursor is that of another kind, or the key is gone.
    if (error.status === 400 || error.status === 404) return readFirstPage(view);
    $('shown').replaceChildren(errorText(error));
  }
}

/**
 * @param {OpenedKey} view
 * @param {ValuePage} page
 */
function finishPage(view, page) {
  view.cursor = page.next;
  $('summary').replaceChildren(...summaryLine(view.space, page));
  updateListedKey(view.key, page);
  const unit = UNITS[page.kind];
  const rows = unit && `${plural(shownRowCount(), ...unit)}${page.next ? ' so far' : ''}`;
  write($('shown'), dotted(rows, hasEvents(view) && !view.isPaged ? 'Follows changes' : `Read at ${new Date().toLocaleTimeString()}`));
  $('more-value').hidden = !page.next;
  markChosenItem();
}

/**
 * Says that there is no such key, and which other spaces have one of this name.
 * @param {OpenedKey} view
 * @param {AbortSignal} signal
 */
async function drawAbsence(view, signal) {
  const { space, key } = view;
  const wasAbsent = view.first === null && $('value').hasChildNodes();
  view.first = null;
  view.isPaged = false;
  empty('summary', 'shown');
  $('more-value').hidden = true;
  updateListedKey(key, null);
  if (wasAbsent) return;
  $('value').replaceChildren(make('p', {}, `No key under “${spaceName(space)}” has exactly this name.`));
  await offerNamesakes(view, signal);
}

/**
 * Asks one space after the other, because a front end works on only two such requests at once.
 * @param {OpenedKey} view
 * @param {AbortSignal} signal
 */
async function offerNamesakes({ space, key }, signal) {
  for (const other of ['keys', 'items', ...usedDatabases()].filter(other => other !== space)) {
    const found = await askValue(other, { key, limit: '1' }, signal).catch(() => null);
    if (signal.aborted) return;
    if (!found) continue;
    const open = link(`Open it under “${spaceName(other)}”`, () => visitKey(other, key));
    $('value').append(make('p', {}, kindBadge(found), ' ', open));
  }
}

/** @param {string} sortKey */
function chooseItem(sortKey) {
  if (opened) opened.sortKey = sortKey;
  markChosenItem();
  loadOwners();
}

function markChosenItem() {
  for (const button of $('value').querySelectorAll('button[data-id]')) {
    button.setAttribute('aria-current', String(button.getAttribute('data-id') === opened?.sortKey));
  }
}

/** @param {OpenedKey} view */
function hasEvents({ space, key, first }) {
  const isMergingCollection = isMerging(space, first?.kind) && first?.kind !== 'counter';
  const hasRoute = space !== 'items' && !isBundle(space) && key !== '' && !isMergingCollection;
  return hasRoute && (first?.bytes ?? 0) <= FOLLOWED_BYTES_MAX;
}

/**
 * The next read that succeeds takes the warning away.
 * @param {OpenedKey} view
 */
function warnOfStaleValue(view) {
  if (view.isPaged || $('shown').querySelector('.error')) return;
  $('shown').replaceChildren(make('span', { class: 'error' }, 'Changes do not arrive. The value may be stale.'));
}

/** Reads the key again after its events. A hidden tab leaves its connection to others. */
async function followEvents() {
  const signal = eventRequests.begin();
  const view = opened;
  if (!view || document.hidden) return;
  // Browsers and proxies leave tildes alone, but would drop the key `..` from a path.
  const name = toUrl(view.key).replaceAll('%', '~').replaceAll('.', '~2e');
  const path = `v2/${isDatabase(view.space) ? `registers/${view.space}` : 'keys'}/${name}?escape=tilde`;
  while (!signal.aborted && hasEvents(view)) {
    // An EventSource cannot send a credential.
    const answer = await fetch(path, { headers: { accept: 'text/event-stream', ...authorization() }, signal }).catch(() => null);
    // The key has become one of a kind without events.
    if (answer?.status === 400 && !signal.aborted) return readFirstPage(view);
    const events = answer?.ok ? answer.body?.pipeThrough(new TextDecoderStream()).getReader() : null;
    while (events) {
      const text = await events.read().then(({ value }) => value, () => null);
      if (!text || signal.aborted) break;
      if (/^event: failure$/m.test(text)) warnOfStaleValue(view);
      if (!hasEvents(view)) return eventRequests.cancel();
      if (!view.isPaged) await readFirstPage(view);
      await sleep(EVENT_PAUSE_MS);
    }
    if (!signal.aborted && hasEvents(view)) warnOfStaleValue(view);
    await sleep(RECONNECT_PAUSE_MS);
  }
}

document.onvisibilitychange = followEvents;
$('refresh').onclick = () => opened && openKey(opened.space, opened.key);
$('more-value').onclick = () => opened && readNextPage(opened);
