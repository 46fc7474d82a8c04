// Saves the opened key as a file. A string is saved as its bytes. A collection is saved as JSON, as it was at one moment.

/** The file is built in the browser's memory, from one request for each page. */
const DOWNLOAD_BYTES_MAX = 64 * 2 ** 20;
const DOWNLOAD_ROWS_MAX = 100_000;
const DOWNLOAD_PAGE_ROWS = 200;
const FILE_NAME_MAX = 100;
/** The browser may read a file's bytes for this long after the click. */
const FILE_KEPT_MS = 60_000;

const CHANGED_MEANWHILE = 'the key changed before all of it was read';

/**
 * @typedef {{ space: Space, key: string, signal: AbortSignal, tell: (progress: string) => void }} Download
 * @typedef {{ file: Blob, lacks?: string[] }} Downloaded `lacks` names what the key has, and the file has not.
 */

/** Downloads go on while the user opens other keys. Only a change of access ends them. */
let downloads = new AbortController();

function cancelDownloads() {
  downloads.abort();
  downloads = new AbortController();
  empty('downloaded');
}

function clearEndedDownloads() {
  for (const line of $('downloaded').querySelectorAll('.ended')) line.remove();
}

/**
 * The name has no path, is not hidden, and ends in an extension that no system runs.
 * @param {string} key
 * @param {'bin' | 'txt' | 'json'} extension
 */
function fileName(key, extension) {
  const stem = key.replace(/[^\p{L}\p{N}.-]+/gu, '_').replace(/^[._-]+/, '');
  let name = '';
  // File systems limit the bytes of a name.
  for (const character of stem) {
    if (utf8(name + character).length > FILE_NAME_MAX) break;
    name += character;
  }
  return `${name || 'value'}.${extension}`;
}

/** @param {Excerpt | null} value */
function extensionOf(value) {
  if (jsonText(value) !== null) return 'json';
  return typeof (isCut(value) ? value.start : value) === 'string' ? 'txt' : 'bin';
}

/**
 * Downloads the opened key, or one sibling of it.
 * @param {number} place The sibling's place on the page.
 */
async function download(place = 0) {
  if (!opened?.first) return;
  const { space, key, first: { kind, values } } = opened;
  const name = fileName(key, values ? extensionOf(values[place].value) : 'json');
  const line = make('p', {}, `Downloading ${name}…`);
  /** @type {Download} */
  const job = { space, key, signal: downloads.signal, tell: progress => write(line, `Downloading ${name}… ${progress}`) };
  clearEndedDownloads();
  $('downloaded').append(line);
  try {
    const readElements = kind === 'stream' ? readStream : readCollection;
    const { file, lacks = [] } = await (values ? readString(job, values, place) : readElements(job));
    const url = URL.createObjectURL(file);
    /** @type {HTMLElement} */ (make('a', { href: url, download: name })).click();
    setTimeout(() => URL.revokeObjectURL(url), FILE_KEPT_MS);
    const lack = lacks.length ? `, without ${lacks.join(', and without ')}` : '';
    write(line, `Downloaded ${bytes(file.size)} as ${name}${lack}`);
  } catch (error) {
    // The request fits the kind that is shown, so it is wrong only if the key has another kind by now, or is gone.
    const reason = error.status === 400 || error.status === 404 ? CHANGED_MEANWHILE : error.message;
    line.replaceChildren(make('span', { class: 'error' }, `${name} was not downloaded: ${reason}.`));
  }
  line.classList.add('ended');
}

/**
 * @param {Download} job
 * @param {Value[]} shown
 * @param {number} place
 * @returns {Promise<Downloaded>}
 */
async function readString({ space, key, signal }, shown, place) {
  const file = await askBytes(withQuery(`v2/browse/${space}/value`, { key, raw: String(place) }), signal, LONG_TIMEOUT_MS);
  // A new write would have moved the siblings to other places.
  if (shown.length > 1 && JSON.stringify((await askValue(space, { key }, signal)).values) !== JSON.stringify(shown)) {
    throw new Error(CHANGED_MEANWHILE);
  }
  return { file };
}

/**
 * Pages are no snapshot. But if a second pass finds the same rows, the key has held them all between the two passes.
 * @param {Download} job
 * @returns {Promise<Downloaded>}
 */
async function readCollection(job) {
  const { first, rows } = await readRows(job, 'forward');
  if (first.next !== null) {
    const again = await readRows({ ...job, tell: progress => job.tell(`checking ${progress}`) }, 'forward');
    if (again.rows.length !== rows.length || again.rows.some((row, place) => row !== rows[place])) throw new Error(CHANGED_MEANWHILE);
  }
  return { file: jsonFile(first, rows) };
}

/**
 * Entries never change, and new ones go to the end. So a pass from the end finds those that the stream had when
 * the pass began, unless they are trimmed or deleted first.
 * @param {Download} job
 * @returns {Promise<Downloaded>}
 */
async function readStream(job) {
  const { first, rows } = await readRows(job, 'reverse');
  if (first.kind !== 'stream') throw new Error(CHANGED_MEANWHILE);
  const lacks = [];
  const removed = (first.count ?? 0) - rows.length;
  if (removed > 0) lacks.push(`${plural(removed, 'entry', 'entries')} that the stream has lost meanwhile`);
  if (first.groups_left_out) lacks.push(`its ${plural(first.groups_left_out, 'group')}`);
  if (first.groups?.some(group => group.consumers > 0)) lacks.push('the consumers and pending entries of its groups');
  return { file: jsonFile(first, rows.reverse()), lacks };
}

/** @param {ValuePage} page */
const nameOfRows = page => ['elements', 'entries', 'items', 'contenders'].find(name => name in page);

/**
 * Reads all pages. Returns the first one, and the JSON of each row.
 * @param {Download} job
 * @param {'forward' | 'reverse'} order
 */
async function readRows({ space, key, signal, tell }, order) {
  const query = { key, whole: 'true', reverse: order === 'reverse' ? 'true' : null, limit: String(DOWNLOAD_PAGE_ROWS) };
  const first = await askValue(space, query, signal);
  const member = nameOfRows(first);
  if (!member || first.kind === 'unreadable') throw new Error(first.error ?? CHANGED_MEANWHILE);
  checkDownloadSize(first.count ?? 0, first.bytes ?? 0);
  /** @type {string[]} */
  const rows = [];
  let length = 0;
  for (let page = first; ; page = await askValue(space, { ...query, cursor: page.next }, signal)) {
    const isResized = page.kind !== 'stream' && (page.count !== first.count || page.bytes !== first.bytes);
    if (page.kind !== first.kind || isResized) throw new Error(CHANGED_MEANWHILE);
    for (const row of page[member].map(row => JSON.stringify(row))) {
      rows.push(row);
      length += row.length;
    }
    // Servers do not know the size of a partition key's items.
    if (first.has_more) checkDownloadSize(rows.length, length);
    if (page.next === null) return { first, rows };
    tell(`${whole(rows.length)}${first.has_more ? '' : ` of ${whole(first.count)}`}`);
  }
}

/**
 * @param {ValuePage} first
 * @param {string[]} rows
 */
function jsonFile(first, rows) {
  const { key, kind, groups, groups_left_out: leftOut, expires_ms: expires } = first;
  // JSON leaves out the members that are undefined.
  const facts = JSON.stringify({ key, kind, expires_ms: expires ?? undefined, groups, groups_left_out: leftOut || undefined });
  const head = `${facts.slice(0, -1)},"${nameOfRows(first)}":[\n`;
  return new Blob([head, rows.join(',\n'), '\n]}\n'], { type: 'application/json' });
}

/**
 * @param {number} count
 * @param {number} length
 */
function checkDownloadSize(count, length) {
  if (count <= DOWNLOAD_ROWS_MAX && length <= DOWNLOAD_BYTES_MAX) return;
  const limits = `${whole(DOWNLOAD_ROWS_MAX)} elements and ${memorySize(DOWNLOAD_BYTES_MAX)}`;
  throw new Error(`the page saves at most ${limits}, and this key has more. Read it with a client`);
}

$('download').onclick = () => download();
