// Shows users' bytes, with their escapes marked. Long ones come in portions, because a browser takes seconds to lay
// out the escapes of a whole photo.

/** Characters of a spelling that are shown at first: in a name or a table, and of a value that stands alone. */
const SHORT_PORTION = 240;
const LONG_PORTION = 4000;
/** A table may have thousands of short portions, so one with more escapes than this is marked as a whole. */
const MARKED_ESCAPES_MAX = 6;

/** @param {string} escape */
const escapeView = escape => make('span', { class: escape === '\\n' ? 'escape line-end' : 'escape' }, escape);

/**
 * Appends about `length` characters without splitting an escape or a character, and returns the rest.
 * @param {Element} view
 * @param {string} spelling
 * @param {number} length
 */
function appendPortion(view, spelling, length) {
  const parts = []; // Text and escapes alternate.
  let taken = 0;
  for (const [place, part] of spelling.split(ESCAPE, 2 * length).entries()) {
    if (taken >= length) break;
    const isEscape = place % 2 === 1;
    const text = isEscape ? part : [...part].slice(0, length - taken).join('');
    parts.push(text);
    taken += text.length;
  }
  const isDense = length <= SHORT_PORTION && Math.floor(parts.length / 2) > MARKED_ESCAPES_MAX;
  if (isDense) view.append(make('span', { class: 'dense' }, parts.join('')));
  else view.append(...parts.map((part, place) => place % 2 ? escapeView(part) : part));
  return spelling.slice(taken);
}

/**
 * Only the first portion, for buttons and titles.
 * @param {string} spelling
 */
function nameView(spelling) {
  const view = make('span', { class: 'bytes' }, spelling ? '' : remark('empty'));
  if (appendPortion(view, spelling, SHORT_PORTION)) view.append(remark('…'));
  return view;
}

/**
 * The first portion, and a button for the next.
 * @param {string} spelling
 */
function spellingView(spelling, length = SHORT_PORTION) {
  const text = make('span', {}, spelling ? '' : remark('empty'));
  let rest = appendPortion(text, spelling, length);
  const more = link('…\u00a0more', () => {
    rest = appendPortion(text, rest, 2 * LONG_PORTION);
    if (!rest) more.remove();
  });
  return make('span', { class: 'bytes' }, text, rest && more);
}

/** @param {Excerpt} excerpt */
function excerptView(excerpt, length = SHORT_PORTION) {
  if (typeof excerpt === 'string' || 'base64' in excerpt) return spellingView(spell(excerpt), length);
  const view = spellingView(spell(excerpt.start), length);
  view.append(remark(` (the start of ${bytes(excerpt.bytes)})`));
  return view;
}
