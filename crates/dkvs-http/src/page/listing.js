// The list of keys. Keys are hashed, so a search by prefix is a scan. Each action of the user pays for a few bounded
// steps of it, and nothing else scans.

const KEYS_WANTED = 50;
const SCAN_STEPS_MAX = 4;
const TYPING_PAUSE_MS = 350;

const listRequests = new Latest();
const byName = new Intl.Collator('en', { numeric: true }).compare;

/**
 * @typedef {object} Listing
 * @property {Space} space
 * @property {string} prefix
 * @property {Map<string, Summary>} keys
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
 * Begins a search for what the user has typed. Returns it, unless it is malformed or another has replaced it.
 * @param {(search: Listing) => void} [onPage] Called after each step of the scan.
 */
async function listKeys(onPage) {
  clearListing();
  if (chosenSpace === null) return null;
  let prefix;
  try {
    prefix = spellBinary(parseSpelling(field('prefix').value));
  } catch (error) {
    $('listed').append(errorText(error));
    return null;
  }
  const begun = { space: chosenSpace, prefix, keys: new Map(), scanned: 0, cursor: null };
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
  try {
    for (let step = 0; step < SCAN_STEPS_MAX && search.keys.size < wanted; step++) {
      const query = { prefix: search.prefix || null, cursor: search.cursor, limit: String(KEYS_WANTED) };
      /** @type {KeyPage} */
      const page = await ask(withQuery(`v2/browse/${search.space}`, query), signal);
      for (const summary of page.keys) search.keys.set(spell(summary.key), summary);
      search.scanned += page.scanned;
      search.cursor = page.next;
      drawKeys(search);
      onPage?.(search);
      if (page.next === null) break;
    }
    write($('listed'), searchResult(search));
    write($('more-keys'), search.prefix ? 'Search on' : 'Show more');
    $('more-keys').hidden = search.cursor === null;
  } catch (error) {
    if (signal.aborted) return;
    $('listed').replaceChildren(errorText(error));
    write($('more-keys'), 'Try again');
    $('more-keys').hidden = false;
  }
}

/** @param {Listing} search */
function searchResult({ prefix, keys, scanned, cursor }) {
  const found = plural(keys.size, 'key');
  if (cursor !== null) return prefix ? `${found} among ${whole(scanned)} scanned so far` : `A sample of ${found}`;
  if (keys.size) return found;
  return prefix ? 'No key here starts like this.' : 'There are no keys here.';
}

/** @param {Listing} search */
function drawKeys({ space, keys }) {
  const sorted = [...keys].sort(([a], [b]) => byName(a, b));
  redraw($('keys'), sorted.map(([key, summary]) => {
    const name = make('button', { class: 'link', 'data-id': key, title: key }, nameView(key));
    const row = tableRow(name, '', '', '');
    fillKeyRow(row, summary);
    row.onclick = () => visitKey(space, key);
    return row;
  }));
  markOpenedKey();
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

const keyButtons = () => [...$('keys').querySelectorAll('button')];

/**
 * Brings a row up to date with what the opened key has shown.
 * @param {string} key
 * @param {Summary | null} summary `null` if the key is gone.
 */
function updateListedKey(key, summary) {
  const row = keyButtons().find(button => button.dataset.id === key)?.closest('tr');
  if (!row) return;
  row.classList.toggle('gone', summary === null);
  if (summary === null) {
    listing?.keys.delete(key);
  } else {
    listing?.keys.set(key, summary);
    fillKeyRow(row, summary);
  }
}

/** The list is one stop for the Tab key. The arrow keys move inside it. */
function markOpenedKey() {
  const buttons = keyButtons();
  const current = buttons.find(button => button.dataset.id === opened?.key);
  for (const button of buttons) {
    button.setAttribute('aria-current', String(button === current));
    button.tabIndex = button === (current ?? buttons[0]) ? 0 : -1;
  }
}

/** @param {KeyboardEvent} event */
function moveInList(event) {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step || event.isComposing) return;
  event.preventDefault();
  const stops = [$('prefix'), ...keyButtons()];
  stops[stops.findIndex(stop => stop === event.target) + step]?.focus();
}

$('form').onsubmit = async event => {
  event.preventDefault();
  loadSpaces();
  const openedBefore = opened;
  /** @param {Listing} search */
  const openTyped = search => {
    if (search.prefix && opened === openedBefore) visit(search.space, search.prefix);
  };
  const ended = await listKeys(search => {
    if (search.keys.has(search.prefix)) openTyped(search);
  });
  // A key that is absent, or cannot be read, still has owners to show.
  if (ended?.keys.size === 0) openTyped(ended);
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
