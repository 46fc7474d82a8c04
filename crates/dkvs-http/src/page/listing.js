// Scans for the keys of a search. Keys lie in the order of their hashes, so no search can seek. Each action of the
// user pays for a bounded number of requests. An idle page scans only for a list that has failed or is empty.

const KEYS_WANTED = 50;
/** A grouped search lists this many keys beside its groups, and counts the others. */
const UNGROUPED_KEYS_MAX = 200;
const SCAN_STEPS_MAX = 4;
/** Groups and rare kinds are right only at the end of a scan, so their search goes on for this time. */
const LONG_SCAN_MS = 20_000;

const listRequests = new Latest();

/**
 * @typedef {object} Scan
 * @property {Space} space
 * @property {Map<string, HTMLElement>} keys The row of each listed key.
 * @property {Map<string, Group>} groups The listed groups, by their prefix.
 * @property {number} leftOut The matching keys that are neither listed nor in a listed group.
 * @property {number} scanned
 * @property {string | null} cursor
 * @property {boolean} isInterrupted An outage has ended the last scan.
 * @property {boolean} awaitsKeys The last scan has found the space empty, and so has the overview.
 *
 * @typedef {Search & Scan} Listing
 */

/** @type {Listing | null} */
let listing = null;

function clearListing() {
  listRequests.cancel();
  clearTimeout(typingTimer);
  listing = null;
  empty('groups', 'keys', 'listed', 'listed-at');
  $('more-keys').hidden = true;
}

/**
 * Begins the search that the controls describe. Returns it, unless it is malformed or another has replaced it.
 * @param {(search: Listing) => void} [onPage] The scan calls it after each step.
 */
async function listKeys(onPage) {
  clearListing();
  drawSearchControls();
  if (chosenSpace === null) return null;
  let sought;
  try {
    sought = readSearch();
  } catch (error) {
    $('listed').append(errorText(error));
    return null;
  }
  const found = { keys: new Map(), groups: new Map(), leftOut: 0, scanned: 0, cursor: null };
  const begun = { space: chosenSpace, ...sought, ...found, isInterrupted: false, awaitsKeys: false };
  listing = begun;
  write($('listed'), 'Searching…');
  await scanOn(begun, onPage);
  return listing === begun ? begun : null;
}

/**
 * @param {Listing} search
 * @param {(search: Listing) => void} [onPage]
 */
async function scanOn(search, onPage) {
  const signal = listRequests.begin();
  const wanted = search.isGrouped ? Infinity : search.keys.size + KEYS_WANTED;
  const deadline = performance.now() + LONG_SCAN_MS;
  const isLong = search.isGrouped || search.kind !== null;
  const wasUsed = usedDatabases().includes(search.space);
  search.isInterrupted = false;
  search.awaitsKeys = false;
  try {
    if (search.cursor === null) await addNamesakeOfPattern(search, signal);
    for (let step = 0; search.keys.size < wanted && (isLong ? performance.now() < deadline : step < SCAN_STEPS_MAX); step++) {
      await scanStep(search, signal);
      onPage?.(search);
      if (search.cursor === null) break;
      if (isLong) write($('listed'), `Searching… ${whole(search.scanned)} scanned`);
    }
    write($('listed'), searchResult(search));
    write($('more-keys'), isSample(search) ? 'Show more' : 'Search on');
    search.awaitsKeys = !wasUsed && search.scanned === 0 && search.cursor === null;
  } catch (error) {
    if (signal.aborted) return;
    $('listed').replaceChildren(errorText(error));
    write($('more-keys'), 'Try again');
    search.isInterrupted = isTransient(error);
  }
  $('more-keys').hidden = search.cursor === null;
}

/** Goes on with a scan that an outage has interrupted, and lists the first keys of a database that was empty. */
function refreshListing() {
  if (!listing) return;
  const hasFirstKeys = listing.awaitsKeys && usedDatabases().includes(listing.space);
  if (listing.isInterrupted || hasFirstKeys) scanOn(listing);
}

/**
 * A whole name may look like a pattern, as `list[0]` does.
 * @param {Listing} search
 * @param {AbortSignal} signal
 */
async function addNamesakeOfPattern(search, signal) {
  if (search.pattern === null || !search.name) return;
  const named = await askValue(search.space, { key: search.name, limit: '1' }, signal).catch(() => null);
  if (named && (search.kind === null || search.kind === named.kind)) addKeys(search, [named]);
}

/**
 * @param {Listing} search
 * @param {AbortSignal} signal
 */
async function scanStep(search, signal) {
  const { name, pattern, kind, isGrouped, cursor } = search;
  const free = isGrouped ? UNGROUPED_KEYS_MAX - search.keys.size : KEYS_WANTED;
  const prefix = pattern === null ? name || null : null;
  const query = { prefix, pattern, kind, group: isGrouped ? 'true' : null, cursor, limit: String(Math.max(1, free)) };
  /** @type {KeyPage} */
  const page = await ask(withQuery(`v2/browse/${search.space}`, query), signal);
  // The list is as old as its first page.
  if (cursor === null) write($('listed-at'), readNow());
  search.scanned += page.scanned;
  search.cursor = page.next;
  search.leftOut += (page.keys_left_out ?? 0) + page.keys.slice(free).length;
  addGroups(search, page.groups ?? []);
  addKeys(search, page.keys.slice(0, free));
}

/** @param {Listing} search */
const isSample = ({ name, pattern, kind, isGrouped }) => name === '' && pattern === null && kind === null && !isGrouped;

/** @param {Listing} search */
const foundCount = ({ keys, groups, leftOut }) => keys.size + sum([...groups.values()], group => group.count) + leftOut;

/** @param {Listing} search */
function searchResult(search) {
  const { name, pattern, kind, leftOut, scanned, cursor } = search;
  const count = foundCount(search);
  const found = plural(count, 'key');
  const rest = leftOut ? `. ${whole(leftOut)} of them are not shown: type more, or turn the groups off.` : '';
  if (cursor !== null) return isSample(search) ? `A sample of ${found}` : `${found} among ${whole(scanned)} scanned so far${rest}`;
  if (count) return found + rest;
  const ofKind = kind === null ? '' : ' of this kind';
  if (pattern !== null) return `No key${ofKind} here matches this pattern.`;
  return name ? `No key${ofKind} here starts like this.` : `There are no keys${ofKind} here.`;
}

$('more-keys').onclick = () => {
  if (!listing) return;
  write($('listed'), 'Searching…');
  scanOn(listing);
};
$('refresh-keys').onclick = () => {
  loadSpaces();
  listKeys();
};
