// Draws what a key holds, in the form that suits its kind.

/** @type {Partial<Record<Kind, string[]>>} */
const COLUMNS = {
  hash: ['Field', 'Value'],
  list: ['Index', 'Element'],
  set: ['Member'],
  zset: ['Member', 'Score'],
  stream: ['ID', 'Fields'],
  items: ['Sort key', 'Value'],
  lock: ['Place', 'Client', 'Lease'],
};

/** An entry of a stream shows this many fields at first. */
const ENTRY_FIELDS_FIRST = 64;

const DATE_AND_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: 'short', timeStyle: 'medium' });

/**
 * Draws the first page of a key. The rows of later pages go to the end of its last table.
 * @param {ValuePage} page
 * @returns {Child[]}
 */
function valueView(page) {
  const { kind, values = [] } = page;
  if (kind === 'unreadable') return [make('p', { class: 'error' }, sentence(page.error ?? 'the key cannot be read'))];
  if (kind === 'hash' && page.next === null) return [table([], recordRows(page.elements ?? []), 'record')];
  const columns = COLUMNS[kind];
  if (columns) return [...groupsView(page), table(columns, valueRows(page), kind)];
  const cards = valueCards(values, LONG_CHUNK);
  for (const [place, caption] of [...cards.querySelectorAll('.card > .note')].entries()) {
    if (values.length > 1 && values[place].value !== null) caption.prepend(link('Download', () => download(place)));
  }
  cards.classList.toggle('sum', kind === 'counter');
  if (values.length < 2) return [cards];
  return [make('p', { class: 'note' }, 'These writes did not see each other. All stay until a client merges them.'), cards];
}

/** @param {ValuePage} page */
function valueRows({ kind, items, entries, contenders, elements = [] }) {
  const firstView = kind === 'set' || kind === 'zset' ? cellView : excerptView;
  return items?.map(itemRow) ?? entries?.map(entryRow) ?? contenders?.map(contenderRow)
    ?? elements.map(([first, ...others]) => tableRow(firstView(first), ...others.map(cell => cellView(cell))));
}

/**
 * Draws a value in a table. Binary data always begins with a short chunk. JSON is laid out, but commands such as
 * `LREM` need its exact bytes, so it can also be shown as it is stored.
 * @param {Excerpt} value
 * @param {(spelling: string) => number} lengthOf Returns the length of the first chunk of a text.
 */
function cellView(value, lengthOf = () => SHORT_CHUNK) {
  const json = jsonText(value);
  if (json === null) return excerptView(value, typeof value === 'string' ? lengthOf(spell(value)) : SHORT_CHUNK);
  const laidOut = layOutJson(json, INLINE_JSON_MAX);
  const content = make('div', {}, jsonView(laidOut, value, lengthOf(laidOut)));
  if (laidOut === json) return content;
  return make('div', { class: 'laid-out' }, content, indentSwitch(content, value));
}

/**
 * @param {string[]} columns
 * @param {Element[]} rows
 * @param {Kind | 'groups' | 'record'} content
 */
function table(columns, rows, content) {
  const head = make('tr', {}, ...columns.map(column => make('th', {}, column)));
  const attributes = { 'data-content': content, class: content === 'groups' || content === 'lock' ? '' : 'long' };
  return make('table', attributes, make('thead', {}, head), make('tbody', {}, ...rows));
}

/** @param {Value['value']} value */
const valueOrDeletion = (value, length = SHORT_CHUNK) => value === null ? remark('deleted') : excerptView(value, length);

/** @param {Value[]} values The latest sibling comes first. */
function valueCards(values, length = SHORT_CHUNK) {
  return make('ol', { class: 'cards' }, ...values.map(({ value, written_ms: written, expires_ms: expires }, place) => {
    const caption = make('p', { class: 'note' }, values.length === 1 ? 'Value' : place ? 'Sibling' : 'Latest');
    if (written) caption.append(' · ', moment('age', written));
    if (values.length > 1) caption.append(...expiryAfterFacts(expires));
    const json = jsonText(value);
    const content = make('div', {}, json === null ? valueOrDeletion(value, length) : jsonView(layOutJson(json, 0), value, length));
    if (value !== null && json !== null) caption.prepend(indentSwitch(content, value));
    return make('li', { class: 'card' }, caption, content);
  }));
}

/**
 * @param {Element} content It holds the value as laid-out JSON.
 * @param {Excerpt} value
 */
function indentSwitch(content, value) {
  const indented = content.children[0];
  const button = link('Raw', () => {
    content.replaceChildren(indented.parentNode ? excerptView(value, LONG_CHUNK) : indented);
    write(button, indented.parentNode ? 'Raw' : 'Indent');
  });
  return button;
}

/** @param {NonNullable<ValuePage['items']>[number]} item */
function itemRow({ sort, values }) {
  const sortKey = spell(sort);
  const name = access === 'admin' ? link(nameView(sortKey), () => chooseItem(sortKey)) : spellingView(sortKey);
  name.dataset.id = sortKey;
  if (values.length !== 1) return tableRow(name, valueCards(values));
  const [{ value, expires_ms: expires }] = values;
  const row = tableRow(name, value === null ? remark('deleted') : cellView(value));
  if (expires) row.lastElementChild?.append(make('p', { class: 'note' }, moment('expiry', expires)));
  return row;
}

/** @param {NonNullable<ValuePage['entries']>[number]} entry */
function entryRow({ id, fields }) {
  const list = make('dl', { class: 'fields' });
  const more = link('', showMoreFields);
  function showMoreFields() {
    const shown = list.childElementCount / 2;
    const end = 2 * shown + ENTRY_FIELDS_FIRST;
    for (const [name, value] of fields.slice(shown, end)) list.append(make('dt', {}, excerptView(name)), make('dd', {}, cellView(value)));
    if (end < fields.length) write(more, `…\u00a0${plural(fields.length - end, 'more field')}`);
    else more.remove();
  }
  const content = make('div', {}, list, more);
  showMoreFields();
  const name = make('div', {}, excerptView(id));
  // An id outside these years is probably a number that a program has chosen, and no time.
  const ms = Number(id.split('-')[0]);
  if (ms >= 1e12 && ms < 1e13) name.append(make('p', { class: 'note' }, DATE_AND_TIME.format(ms)));
  return tableRow(name, content);
}

/** @param {ValuePage} page */
function groupsView({ groups = [], groups_left_out: leftOut }) {
  if (leftOut) return [make('p', { class: 'note' }, `Its ${whole(leftOut)} groups are too many to show. XINFO GROUPS lists them.`)];
  if (!groups.length) return [];
  const rows = groups.map(({ name, consumers, pending, lag, last_delivered: last }) =>
    tableRow(excerptView(name), whole(consumers), whole(pending), lag === null ? '–' : whole(lag), excerptView(last)));
  return [table(['Group', 'Consumers', 'Pending', 'Lag', 'Last delivered'], rows, 'groups'), make('h3', {}, 'Entries')];
}

/**
 * @param {NonNullable<ValuePage['contenders']>[number]} contender
 * @param {number} place
 */
function contenderRow({ id, label: name, ttl_ms: ttl }, place) {
  const role = place ? make('span', {}, `Waiter ${place}`) : make('b', {}, 'Holder');
  const client = make('div', {}, name ? excerptView(name) : remark('no label'), make('p', { class: 'note' }, excerptView(id)));
  return tableRow(role, client, time(ttl).replaceAll(' ', '\u00a0'));
}
