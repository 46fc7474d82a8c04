// Shows keys in groups, which end at the next `:` after the search's prefix. Each page of a scan counts its own keys,
// so a sum is only a lower bound until the scan has ended.

/** The list keeps the groups that it has seen first, because only their sums can be complete. */
const GROUPS_MAX = 500;

/** @typedef {{ row: HTMLElement, count: number }} Group */

/**
 * @param {Listing} search
 * @param {NonNullable<KeyPage['groups']>} counted
 */
function addGroups(search, counted) {
  for (const { prefix, count } of counted.sort((one, other) => other.count - one.count)) {
    const name = spell(prefix);
    if (!search.groups.has(name) && search.groups.size < GROUPS_MAX) search.groups.set(name, newGroup(name));
    const group = search.groups.get(name);
    if (group) group.count += count;
    else search.leftOut += count;
  }
  for (const { row, count } of search.groups.values()) {
    write(row.children[1], `${search.cursor === null ? '' : 'at least '}${plural(count, 'key')}`);
  }
}

/**
 * @param {string} prefix
 * @returns {Group}
 */
function newGroup(prefix) {
  const row = insertRow($('groups'), prefix, 1);
  row.onclick = () => {
    typePrefix(prefix);
    showGroup();
  };
  return { row, count: 0 };
}

/** Lists the typed group. The focused control may go away, so the list takes the focus for the arrow keys. */
function showGroup() {
  applySearch();
  $('listing').focus({ preventScroll: true });
}

$('up').onclick = () => {
  const typed = field('prefix').value;
  field('prefix').value = typed.slice(0, typed.slice(0, -1).lastIndexOf(':') + 1);
  showGroup();
};
