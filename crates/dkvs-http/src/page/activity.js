// Shows the slowest commands and the busiest keys, from /v2/activity.

const ACTIVITY_ROWS = 6;
/** Owners also count the reads of this page, which are one or two a second for each window that follows a key. */
const BUSY_PER_SECOND_MIN = 10;
/** The slow log ends a long word with this remark, and a long command with it as a word. */
const LEFT_OUT = /\.\.\. \((\d+) more (byte|argument)s\)$/;

const activityRequests = new Latest();
let isAskingActivity = false;

function clearActivity() {
  activityRequests.cancel();
  isAskingActivity = false;
  empty('slowest', 'busiest', 'activity-note');
}

async function refreshActivity() {
  if (isAskingActivity) return;
  const signal = activityRequests.begin();
  isAskingActivity = true;
  try {
    /** @type {Activity} */
    const { slowest, busiest, missing } = await ask('v2/activity', signal);
    drawRanking($('slowest'), slowest.slice(0, ACTIVITY_ROWS).map(slowRow), 'No Redis command has been slow lately.');
    drawRanking($('busiest'), busiest.filter(isBusy).slice(0, ACTIVITY_ROWS).map(busyRow), 'No key is busy.');
    write($('activity-note'), missingText(missing));
  } catch (error) {
    if (signal.aborted) return;
    $('activity-note').replaceChildren(errorText(error));
  }
  isAskingActivity = false;
}

/** @param {string[]} missing */
function missingText(missing) {
  if (!missing.length) return '';
  const lacksAll = servers.size > 0 && [...servers.keys()].every(name => missing.includes(name));
  return `These lists lack ${missing.join(', ')}.${lacksAll ? ' They need every server to be upgraded.' : ''}`;
}

/**
 * @param {Element} list
 * @param {Element[]} rows
 * @param {string} ifNone
 */
function drawRanking(list, rows, ifNone) {
  // Rows must not move under a click, or while their text is being copied.
  const selection = getSelection();
  const isSelected = selection?.type === 'Range' && list.contains(selection.anchorNode);
  const isPointedAt = matchMedia('(hover: hover)').matches && list.querySelector('button:hover');
  if (!isSelected && !isPointedAt) redraw(list, rows.length ? rows : [make('li', { class: 'soft' }, ifNone)]);
}

/** @param {SlowCommand} command */
function slowRow({ words, script, duration_us: micros, db, server, client, client_name: name, time_ms: at }) {
  const line = words.map(commandWord).join(' ');
  // A script's hash tells nothing, but its title and its first key do.
  const shown = script ? dotted(words[2] === '0' ? '' : spell(words[3] ?? ''), spell(script)) : line;
  const facts = dotted(`db ${db}`, `on ${label(server)}`, `from ${spell(name) || client}`);
  return make('li', {},
    make('p', { class: 'clipped', title: line }, nameView(shown)),
    make('p', { class: 'number' }, millis(micros / 1000)),
    make('p', { class: 'note clipped', title: client }, moment('age', at), ` · ${facts}`));
}

/**
 * Quotes a word that has spaces, as `dkvs-client top` does. The log's own remark stands outside the quotes.
 * @param {Bytes} word
 */
function commandWord(word) {
  const spelling = spell(word);
  const [start, count, unit] = spelling.split(LEFT_OUT);
  const rest = count ? `… (${plural(Number(count), `more ${unit}`)})` : '';
  return (spelling === '' || start.includes(' ') ? `"${start}"` : start) + rest;
}

/** @param {BusyKey} key */
const isBusy = key => key.per_second >= BUSY_PER_SECOND_MIN;

/** @param {BusyKey} busy */
function busyRow({ space, key, per_second: rate, is_cut: isCut }) {
  const name = spell(key);
  const button = make('button', { class: 'link clipped', 'data-id': `${space}/${name}`, title: name }, nameView(name));
  if (isCut) button.append(remark('…'));
  button.onclick = () => {
    if (!isCut) return visitKey(space, name);
    // Only the start of the key is known.
    typePrefix(name);
    visitSpace(space);
    $('prefix').focus();
  };
  return make('li', {}, button,
    make('p', { class: 'number' }, short(rate), make('small', {}, ' /s')),
    make('p', { class: 'note' }, spaceName(space)));
}
