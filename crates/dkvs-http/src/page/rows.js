// Draws the rows of the list of keys, and moves the keyboard's focus among them.

const byName = new Intl.Collator('en', { numeric: true }).compare;

/** @param {Element | null | undefined} row */
const buttonOf = row => row?.querySelector('button');

/**
 * Inserts the row of a key or a group in the order of the names. Other rows stay, because they may be thousands.
 * @param {Element} body
 * @param {string} name
 * @param {number} emptyCells The number of cells after the name.
 */
function insertRow(body, name, emptyCells) {
  const button = make('button', { class: 'link', 'data-id': name, title: name, tabindex: -1 }, oneLineView(name));
  const row = /** @type {HTMLElement} */ (tableRow(button, ...Array(emptyCells).fill('')));
  body.insertBefore(row, rowAfter(body.children, name));
  return row;
}

/**
 * Finds the first row that follows a name, by a binary search.
 * @param {HTMLCollection} rows
 * @param {string} name
 */
function rowAfter(rows, name) {
  let low = 0;
  let high = rows.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (byName(buttonOf(rows[middle])?.dataset.id ?? '', name) > 0) high = middle;
    else low = middle + 1;
  }
  return rows.item(low);
}

/**
 * @param {Listing} search
 * @param {Summary[]} summaries
 */
function addKeys({ space, keys }, summaries) {
  for (const summary of summaries) {
    const key = spell(summary.key);
    if (keys.has(key)) continue;
    const row = insertRow($('keys'), key, 3);
    fillKeyRow(row, summary);
    row.onclick = () => visitKey(space, key);
    keys.set(key, row);
  }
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

/**
 * Brings a row up to date with what the opened key has shown.
 * @param {string} key
 * @param {Summary | null} summary It is `null` if the key is gone.
 */
function updateListedKey(key, summary) {
  const row = listing?.keys.get(key);
  if (!row) return;
  row.classList.toggle('gone', summary === null);
  if (summary !== null) fillKeyRow(row, summary);
}

/** The list is one stop for the Tab key. The arrow keys move inside it. */
function markOpenedKey() {
  const before = $('listing').querySelector('[tabindex="0"]');
  before?.setAttribute('tabindex', '-1');
  before?.removeAttribute('aria-current');
  const current = buttonOf(opened && listing?.keys.get(opened.key));
  current?.setAttribute('aria-current', 'true');
  (current ?? buttonOf($('listing')))?.setAttribute('tabindex', '0');
}

/** @param {KeyboardEvent} event */
function moveInList(event) {
  if (!['ArrowDown', 'ArrowUp'].includes(event.key) || event.isComposing) return;
  event.preventDefault();
  const buttons = [...$('listing').querySelectorAll('button')];
  const place = buttons.findIndex(button => button === event.target);
  if (event.key === 'ArrowDown') buttons[place + 1]?.focus();
  else (buttons[place - 1] ?? $('prefix')).focus();
}

$('prefix').onkeydown = moveInList;
$('listing').onkeydown = moveInList;
