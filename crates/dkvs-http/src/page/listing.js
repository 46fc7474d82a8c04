// The list of keys. Keys are hashed, so a search is a scan. Each action of the user pays for a few bounded
// steps of it, and nothing else scans.

const KEYS_WANTED = 50;
const SCAN_STEPS_MAX = 4;
const TYPING_PAUSE_MS = 350;
/** A text without one of these is a prefix. */
const WILDCARD = /[*?]|\[.*\]/;

const listRequests = new Latest();
const byName = new Intl.Collator('en', { numeric: true }).compare;

/**
 * @typedef {object} Listing
 * @property {Space} space
 * @property {string} name What was typed, as the spelling of a key. It is the prefix, unless there is a pattern.
 * @property {string | null} pattern
 * @property {Map<string, HTMLElement>} keys The row of each.
 * @property {number} scanned
 * @property {string | null} cursor
 */

/** @type {Listing | null} */
let listing = null;
let typingTimer = 0;

function clearListing() {
  listRequests.cancel();
  clearTimeout(typingTimer);
  listing = null;
  empty('keys', 'listed');
  $('more-keys').hidden = true;
}

/**
 * Throws if an escape is malformed.
 * @param {string} typed
 */
function parseSearch(typed) {
  if (!WILDCARD.test(typed)) return { name: spellBinary(parseSpelling(typed)), pattern: null };
  // Only a pattern has escapes such as `\*`.
  const isSpelling = !typed.split(ESCAPE).some((part, place) => place % 2 === 0 && part.includes('\\'));
  return { name: isSpelling ? spellBinary(parseSpelling(typed)) : '', pattern: spellBinary(parsePattern(typed)) };
}

/**
 * Begins a search for what the user has typed. Returns it, unless it is malformed or another has replaced it.
 * @param {(search: Listing) => void} [onPage] Called after each step of the scan.
 */
async function listKeys(onPage) {
  clearListing();
  if (chosenSpace === null) return null;
  let sought;
  try {
    sought = parseSearch(field('prefix').value);
  } catch (error) {
    $('listed').append(errorText(error));
    return null;
  }
  const begun = { space: chosenSpace, ...sought, keys: new Map(), scanned: 0, cursor: null };
  listing = begun;
  await scanOn(begun, onPage);
  return listing === begun ? begun : null;
}

/**
 * @param {Listing} search
 * @param {(search: Listing) => void} [onPage]
 */
async function scanOn(search, onPage) {
  const signal = listRequests.begin();
  const wanted = search.keys.size + KEYS_WANTED;
  write($('listed'), 'Searching…');
  const filter = { prefix: search.pattern === null ? search.name || null : null, pattern: search.pattern };
  try {
    if (search.pattern !== null && search.name && search.cursor === null) {
      // A whole name may look like a pattern, as `list[0]` does.
      const named = await askValue(search.space, { key: search.name, limit: '1' }, signal).catch(() => null);
      if (named) addKeys(search, [named]);
    }
    for (let step = 0; step < SCAN_STEPS_MAX && search.keys.size < wanted; step++) {
      const query = { ...filter, cursor: search.cursor, limit: String(KEYS_WANTED) };
      /** @type {KeyPage} */
      const page = await ask(withQuery(`v2/browse/${search.space}`, query), signal);
      addKeys(search, page.keys);
      search.scanned += page.scanned;
      search.cursor = page.next;
      onPage?.(search);
      if (page.next === null) break;
    }
    write($('listed'), searchResult(search));
    write($('more-keys'), isFiltered(search) ? 'Search on' : 'Show more');
    $('more-keys').hidden = search.cursor === null;
  } catch (error) {
    if (signal.aborted) return;
    $('listed').replaceChildren(errorText(error));
    write($('more-keys'), 'Try again');
    $('more-keys').hidden = false;
  }
}

/** @param {Listing} search */
const isFiltered = ({ name, pattern }) => name !== '' || pattern !== null;

/** @param {Listing} search */
function searchResult(search) {
  const { name, pattern, keys, scanned, cursor } = search;
  const found = plural(keys.size, 'key');
  if (cursor !== null) return isFiltered(search) ? `${found} among ${whole(scanned)} scanned so far` : `A sample of ${found}`;
  if (keys.size) return found;
  if (pattern !== null) return 'No key here matches this pattern.';
  return name ? 'No key here starts like this.' : 'There are no keys here.';
}

/**
 * Inserts rows in the order of their names. Those that are there stay, because they may be thousands.
 * @param {Listing} search
 * @param {Summary[]} summaries
 */
function addKeys({ space, keys }, summaries) {
  const rows = [...$('keys').children];
  for (const summary of summaries) {
    const key = spell(summary.key);
    if (keys.has(key)) continue;
    const name = make('button', { class: 'link', 'data-id': key, title: key, tabindex: -1 }, nameView(key));
    const row = /** @type {HTMLElement} */ (tableRow(name, '', '', ''));
    fillKeyRow(row, summary);
    row.onclick = () => visitKey(space, key);
    keys.set(key, row);
    const place = placeAmong(rows, key);
    $('keys').insertBefore(row, rows[place] ?? null);
    rows.splice(place, 0, row);
  }
  markOpenedKey();
}

/**
 * A binary search for the first row that follows a key.
 * @param {Element[]} rows
 * @param {string} key
 */
function placeAmong(rows, key) {
  let low = 0;
  let high = rows.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (byName(buttonOf(rows[middle])?.dataset.id ?? '', key) > 0) high = middle;
    else low = middle + 1;
  }
  return low;
}

/**
 * @param {Element} row
 * @param {Summary} summary
 */
function fillKeyRow(row, summary) {
  const [, kind, size, ttl] = row.children;
  kind.replaceChildren(kindBadge(summary));
  size.replaceChildren(make('span', { title: sizeText(summary) }, countText(summary) || sizeText(summary)));
  ttl.replaceChildren(summary.expires_ms ? moment('ttl', summary.expires_ms) : '–');
}

/** @param {Element | null | undefined} row */
const buttonOf = row => row?.querySelector('button');

/**
 * Brings a row up to date with what the opened key has shown.
 * @param {string} key
 * @param {Summary | null} summary `null` if the key is gone.
 */
function updateListedKey(key, summary) {
  const row = listing?.keys.get(key);
  if (!row) return;
  row.classList.toggle('gone', summary === null);
  if (summary !== null) fillKeyRow(row, summary);
}

/** The list is one stop for the Tab key. The arrow keys move inside it. */
function markOpenedKey() {
  const before = $('keys').querySelector('[tabindex="0"]');
  before?.setAttribute('tabindex', '-1');
  before?.removeAttribute('aria-current');
  const current = buttonOf(opened && listing?.keys.get(opened.key));
  current?.setAttribute('aria-current', 'true');
  (current ?? buttonOf($('keys')))?.setAttribute('tabindex', '0');
}

/** @param {KeyboardEvent} event */
function moveInList(event) {
  if (!['ArrowDown', 'ArrowUp'].includes(event.key) || event.isComposing) return;
  event.preventDefault();
  const row = /** @type {Element} */ (event.target).closest('tr');
  if (event.key === 'ArrowDown') buttonOf(row ? row.nextElementSibling : $('keys'))?.focus();
  else (buttonOf(row?.previousElementSibling) ?? $('prefix')).focus();
}

$('form').onsubmit = async event => {
  event.preventDefault();
  loadSpaces();
  const openedBefore = opened;
  /** @param {Listing} search */
  const openTyped = search => {
    if (search.name && opened === openedBefore) visit(search.space, search.name);
  };
  const ended = await listKeys(search => {
    if (search.keys.has(search.name)) openTyped(search);
  });
  // A key that is absent, or cannot be read, still has owners to show.
  if (ended?.keys.size === 0 && ended.pattern === null) openTyped(ended);
};

$('prefix').oninput = () => {
  clearTimeout(typingTimer);
  typingTimer = setTimeout(listKeys, TYPING_PAUSE_MS);
};
$('prefix').onkeydown = moveInList;
$('keys').onkeydown = moveInList;
$('more-keys').onclick = () => listing && scanOn(listing);

document.onkeydown = event => {
  if (event.key !== '/' || event.ctrlKey || event.metaKey || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  $('prefix').focus();
};
