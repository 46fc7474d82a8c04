// Reads the search from its controls: the typed text, the kind, and whether keys are grouped.

const TYPING_PAUSE_MS = 350;
/** A text without a wildcard is a prefix. */
const WILDCARD = /[*?]|\[.*\]/;
/** @type {Kind[]} */
const FILTERED_KINDS = ['string', 'hash', 'list', 'set', 'zset', 'stream', 'counter', 'lock'];

/**
 * @typedef {object} Search
 * @property {string} name The typed text as the spelling of a key. It is the prefix, unless there is a pattern.
 * @property {string | null} pattern
 * @property {string | null} kind
 * @property {boolean} isGrouped
 */

let typingTimer = 0;

/**
 * Throws if an escape is malformed.
 * @returns {Search}
 */
function readSearch() {
  const typed = field('prefix').value;
  const kind = field('kind').disabled ? null : field('kind').value || null;
  if (!WILDCARD.test(typed)) {
    return { name: spellBinary(parseSpelling(typed)), pattern: null, kind, isGrouped: field('group').checked };
  }
  // Only a pattern has escapes such as `\*`.
  const isSpelling = !typed.split(ESCAPE).some((part, place) => place % 2 === 0 && part.includes('\\'));
  const name = isSpelling ? spellBinary(parseSpelling(typed)) : '';
  return { name, pattern: spellBinary(parsePattern(typed)), kind, isGrouped: false };
}

/**
 * Fills in the start of a name. Its wildcards become escapes, so that it is not taken for a pattern.
 * @param {string} spelling
 */
function typePrefix(spelling) {
  field('prefix').value = spelling.replace(/[*?[]/g, hexEscapes);
}

/** Disables the controls that have no effect. All partition keys have one kind, and a pattern has no groups. */
function drawSearchControls() {
  field('kind').disabled = chosenSpace === 'items';
  field('group').disabled = WILDCARD.test(field('prefix').value);
  $('up').hidden = field('group').disabled || !field('group').checked || field('prefix').value === '';
}

/** Lists the keys anew after a control has changed. */
function applySearch() {
  saveAddress();
  return listKeys();
}

$('kind').append(...FILTERED_KINDS.map(kind => make('option', { value: kind }, kindName(kind))));
$('kind').onchange = applySearch;
$('group').onchange = applySearch;

$('form').onsubmit = async event => {
  event.preventDefault();
  loadSpaces();
  saveAddress('submitted');
  const openedBefore = opened;
  /** @param {Listing} search */
  const openTyped = search => {
    if (search.name && opened === openedBefore) visit(search.space, search.name, 'amended');
  };
  const ended = await listKeys(search => {
    if (search.keys.has(search.name)) openTyped(search);
  });
  // A key that is absent, or cannot be read, still has owners to show.
  if (ended && foundCount(ended) === 0 && ended.pattern === null && ended.kind === null) openTyped(ended);
};

$('prefix').oninput = () => {
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => {
    saveAddress('typed');
    listKeys();
  }, TYPING_PAUSE_MS);
};

document.onkeydown = event => {
  const isTyping = event.target instanceof HTMLInputElement && event.target.type !== 'checkbox';
  if (event.key !== '/' || event.ctrlKey || event.metaKey || isTyping) return;
  event.preventDefault();
  $('prefix').focus();
};
