// Reads the opened key a page at a time, from either end, or one element of it.
//
// It follows changes by polling. A browser has six HTTP/1.1 connections to a host for all its windows, so six streams
// of events would leave none for any other request.

const FOLLOW_PAUSE_MS = 1000;
/** Each poll may read the whole value, so a larger key is read only on demand. */
const FOLLOWED_BYTES_MAX = 64_000;
/** A page ends before its long elements have more than this many bytes together, unless it has only one. */
const UNCUT_BYTES_MAX = 2_000_000;
/** No element is longer. An item with siblings may be, and then stays cut. */
const UNCUT_ROW_BYTES_MAX = 8 * 2 ** 20;

/** @type {Partial<Record<Kind, [forward: string, reverse: string]>>} */
const ORDERS = {
  list: ['Head first', 'Tail first'],
  zset: ['Lowest first', 'Highest first'],
  stream: ['Oldest first', 'Newest first'],
  items: ['Lowest first', 'Highest first'],
};

/** @type {Partial<Record<Kind, string>>} The user types this to look up an element. */
const LOOKUPS = { hash: 'A field', set: 'A member', zset: 'A member', stream: 'An ID', items: 'The start of a sort key' };

const valueRequests = new Latest();

/**
 * @typedef {object} OpenedKey
 * @property {Space} space
 * @property {string} key
 * @property {boolean} isReversed
 * @property {string | null} element The element that is looked up.
 * @property {ValuePage | null} first The first page, if it is shown.
 * @property {string | null} cursor
 * @property {boolean} isPaged The user has asked for more pages, which a poll must not take away.
 * @property {((view: OpenedKey) => Promise<void>) | null} interrupted The read that an outage has made fail.
 * @property {string | null} sortKey The item whose owners are shown.
 */

/** @type {OpenedKey | null} */
let opened = null;

function closeKey() {
  valueRequests.cancel();
  opened = null;
  empty('name', 'summary', 'value', 'shown');
  clearOwners();
  clearEndedDownloads();
  $('download').hidden = true;
  $('opened').hidden = true;
  field('element').setCustomValidity('');
  $('more-value').hidden = true;
  $('unopened').hidden = false;
}

/** @param {Pick<OpenedKey, 'space' | 'key' | 'isReversed' | 'element'>} wanted */
function openKey(wanted) {
  closeKey();
  $('name').append(spellingView(wanted.key));
  field('order').value = wanted.isReversed ? 'reverse' : 'forward';
  field('element').value = wanted.element ?? '';
  drawTools(null);
  $('opened').hidden = false;
  $('unopened').hidden = true;
  showKey(wanted);
}

/**
 * Reads the first page. Until another view takes its place, it follows changes and repeats interrupted reads.
 * @param {Pick<OpenedKey, 'space' | 'key' | 'isReversed' | 'element'>} wanted
 */
async function showKey(wanted) {
  /** @type {OpenedKey} */
  const view = { ...wanted, first: null, cursor: null, isPaged: false, interrupted: null, sortKey: null };
  opened = view;
  empty('value');
  clearEndedDownloads();
  field('download').disabled = true;
  $('more-value').hidden = true;
  write($('shown'), 'Reading…');
  await readFirstPage(view);
  while (opened === view) {
    await sleep(FOLLOW_PAUSE_MS);
    if (opened !== view || document.hidden) continue;
    if (view.interrupted) await view.interrupted(view);
    else if (isFollowed(view)) await readFirstPage(view);
  }
}

/**
 * @param {Space} space
 * @param {Record<string, string | null>} query
 * @param {AbortSignal} signal
 * @returns {Promise<ValuePage>}
 */
function askValue(space, query, signal) {
  return ask(withQuery(`v2/browse/${space}/value`, query), signal, query.whole ? LONG_TIMEOUT_MS : TIMEOUT_MS);
}

/** @param {OpenedKey} view */
async function readFirstPage(view) {
  const signal = valueRequests.begin();
  const before = $('value').firstChild;
  view.interrupted = null;
  try {
    drawFirstPage(view, await askPage(view, null, signal));
  } catch (error) {
    if (signal.aborted) return;
    if (isTransient(error)) view.interrupted = readFirstPage;
    if (error.status === 404) await drawAbsence(view, signal);
    else $('shown').replaceChildren(view.first ? 'The value may be stale. ' : '', errorText(error));
  }
  if (!signal.aborted && (!before || before !== $('value').firstChild)) refreshOwners();
}

/**
 * If the server has cut elements, the page is read again with as many whole ones as fit.
 * @param {OpenedKey} view
 * @param {string | null} cursor
 * @param {AbortSignal} signal
 */
async function askPage({ space, key, isReversed, element }, cursor, signal) {
  const query = { key, reverse: isReversed ? 'true' : null, element, cursor };
  const page = await askValue(space, query, signal);
  const lengths = cutLengths(page);
  if (!lengths.some(Boolean) && !page.entries?.some(entry => entry.fields_left_out)) return page;
  let total = 0;
  const fitting = lengths.filter(length => (total += length) <= UNCUT_BYTES_MAX).length;
  const limit = fitting === lengths.length ? null : String(Math.max(1, fitting));
  return askValue(space, { ...query, limit, whole: lengths[0] <= UNCUT_ROW_BYTES_MAX ? 'true' : null }, signal);
}

/**
 * Returns for each row the whole length of its cells that are cut.
 * @param {ValuePage} page
 */
function cutLengths({ items, entries, elements = [] }) {
  const rows = items?.map(item => item.values.map(({ value }) => value)) ?? entries?.map(entry => entry.fields.flat()) ?? elements;
  return rows.map(cells => sum(cells, cell => isCut(cell) ? cell.bytes : 0));
}

/**
 * Returns what the view of a value shows. It leaves out the key's expiry, which stands in the line above the view.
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
  // Drawing the same content again would drop the user's selection.
  if (view.isPaged || contentOf(page) !== contentOf(view.first)) redraw($('value'), valueView(page));
  view.first = page;
  view.isPaged = false;
  if (page.items?.length) view.sortKey ??= spell(page.items[0].sort);
  drawTools(page.kind);
  field('download').disabled = false;
  // Each sibling has a button of its own.
  $('download').hidden = page.kind === 'unreadable' || (page.values?.length ?? 0) > 1;
  finishPage(view, page);
}

/** @param {Kind | null} kind It is unknown until a page is read. A lookup may prevent that, so its field is shown. */
function drawTools(kind) {
  const lookup = kind ? LOOKUPS[kind] : field('element').value && 'An element';
  const orders = kind && ORDERS[kind];
  $('tools').hidden = !lookup && !orders;
  $('lookup').hidden = !lookup;
  if (!lookup) field('element').value = '';
  field('element').placeholder = field('element').ariaLabel = lookup ?? '';
  $('order').hidden = !orders;
  for (const [place, option] of [...$('order').children].entries()) write(option, orders?.[place] ?? '');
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
  view.interrupted = null;
  try {
    const page = await askPage(view, view.cursor, signal);
    const rows = valueRows(page);
    const hasShrunk = !page.has_more && shownRowCount() + rows.length > (page.count ?? 0);
    if (hasShrunk || page.kind !== view.first?.kind) return readFirstPage(view);
    pagedRows()?.append(...rows);
    rows[0]?.scrollIntoView({ block: 'nearest' });
    finishPage(view, page);
  } catch (error) {
    if (signal.aborted) return;
    // The cursor belongs to another kind, or the key is gone.
    if (error.status === 400 || error.status === 404) return readFirstPage(view);
    if (isTransient(error)) view.interrupted = readNextPage;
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
  const found = view.element === null ? '' : ' found';
  const rows = unit && `${plural(shownRowCount(), ...unit)}${found}${page.next ? ' so far' : ''}`;
  write($('shown'), dotted(rows, freshness(view)));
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
  empty('summary');
  write($('shown'), freshness(view));
  $('download').hidden = true;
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
  for (const other of likelySpaces().filter(other => other !== space)) {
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
function isFollowed({ space, first, isPaged }) {
  return space !== 'items' && !isBundle(space) && !isPaged && (first?.bytes ?? 0) <= FOLLOWED_BYTES_MAX;
}

/** @param {OpenedKey} view */
const freshness = view => isFollowed(view) ? 'Follows changes' : readNow();

/** Reads the key again, as the controls above it say. */
function applyTools() {
  if (!opened) return;
  let element;
  try {
    element = spellBinary(parseSpelling(field('element').value)) || null;
  } catch (error) {
    field('element').setCustomValidity(sentence(error.message));
    field('element').reportValidity();
    return;
  }
  const isReversed = field('order').value === 'reverse';
  showKey({ space: opened.space, key: opened.key, isReversed, element });
  saveAddress();
}

$('lookup').onsubmit = event => {
  event.preventDefault();
  applyTools();
};
$('element').oninput = () => {
  field('element').setCustomValidity('');
  if (field('element').value === '' && opened?.element) applyTools();
};
$('order').onchange = applyTools;
$('refresh').onclick = applyTools;
$('more-value').onclick = () => {
  if (!opened) return;
  write($('shown'), 'Reading…');
  readNextPage(opened);
};
