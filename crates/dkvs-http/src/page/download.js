// Saves the opened key as a file. A string is saved as its bytes. A collection is saved as JSON, whole or not at all.

/** The file is built in the browser's memory, from one request for each page. */
const DOWNLOAD_BYTES_MAX = 64 * 2 ** 20;
const DOWNLOAD_ROWS_MAX = 100_000;
const DOWNLOAD_PAGE_ROWS = 200;
/** The longest string needs this time on a slow connection. */
const DOWNLOAD_TIMEOUT_MS = 300_000;
const FILE_NAME_MAX = 100;
/** The browser may read a file's bytes for this long after the click. */
const FILE_KEPT_MS = 60_000;

const CHANGED_MEANWHILE = 'the key changed while it was read';

const downloadRequests = new Latest();

function clearDownload() {
  downloadRequests.cancel();
  empty('downloaded');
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
 * @param {number} [place] The sibling's place on the page.
 */
async function download(place) {
  if (!opened?.first) return;
  const { space, key, first: { values } } = opened;
  const signal = downloadRequests.begin();
  write($('downloaded'), 'Downloading…');
  try {
    const file = values ? await readString(space, key, values, place ?? 0, signal) : await readCollection(space, key, signal);
    const name = fileName(key, values ? extensionOf(values[place ?? 0].value) : 'json');
    const url = URL.createObjectURL(file);
    /** @type {HTMLElement} */ (make('a', { href: url, download: name })).click();
    setTimeout(() => URL.revokeObjectURL(url), FILE_KEPT_MS);
    write($('downloaded'), `Downloaded ${bytes(file.size)} as ${name}`);
  } catch (error) {
    if (!signal.aborted) $('downloaded').replaceChildren(errorText(new Error(`nothing was downloaded: ${error.message}`)));
  }
}

/**
 * @param {Space} space
 * @param {string} key
 * @param {Value[]} shown
 * @param {number} place
 * @param {AbortSignal} signal
 */
async function readString(space, key, shown, place, signal) {
  const file = await askBytes(withQuery(`v2/browse/${space}/value`, { key, raw: String(place) }), signal, DOWNLOAD_TIMEOUT_MS);
  // A new write would have moved the siblings to other places.
  if (shown.length > 1 && JSON.stringify((await askValue(space, { key }, signal)).values) !== JSON.stringify(shown)) {
    throw new Error(CHANGED_MEANWHILE);
  }
  return file;
}

/** @param {ValuePage} page */
const rowsOf = page => /** @type {unknown[]} */ (page.elements ?? page.entries ?? page.items ?? page.contenders ?? []);

/** @param {ValuePage} page */
const sizeOf = ({ kind, count, bytes: size }) => `${kind} ${count} ${size}`;

/**
 * Pages are no snapshot. A change of the key's size or of its first page tells that they may not fit together.
 * @param {Space} space
 * @param {string} key
 * @param {AbortSignal} signal
 */
async function readCollection(space, key, signal) {
  /** @param {string | null} cursor */
  const read = cursor => askValue(space, { key, whole: 'true', cursor, limit: String(DOWNLOAD_PAGE_ROWS) }, signal);
  const first = await read(null);
  const member = ['elements', 'entries', 'items', 'contenders'].find(name => name in first);
  if (!member || first.kind === 'unreadable') throw new Error(first.error ?? CHANGED_MEANWHILE);
  checkDownloadSize(first.count ?? 0, first.bytes ?? 0);
  const parts = [];
  let count = 0;
  let length = 0;
  for (let page = first; ; page = await read(page.next)) {
    if (sizeOf(page) !== sizeOf(first)) throw new Error(CHANGED_MEANWHILE);
    const part = new Blob(rowsOf(page).map(row => `${count++ ? ',' : ''}\n${JSON.stringify(row)}`));
    parts.push(part);
    length += part.size;
    // Servers do not know the size of a partition key's items.
    if (first.has_more) checkDownloadSize(count, length);
    if (page.next === null) break;
    write($('downloaded'), `Downloading… ${whole(count)}${first.has_more ? '' : ` of ${whole(first.count)}`}`);
  }
  if (first.next !== null) {
    const isComplete = first.has_more || count === first.count;
    if (!isComplete || JSON.stringify(rowsOf(await read(null))) !== JSON.stringify(rowsOf(first))) throw new Error(CHANGED_MEANWHILE);
  }
  const head = `{"key":${JSON.stringify(first.key)},"kind":"${first.kind}","${member}":[`;
  return new Blob([head, ...parts, '\n]}\n'], { type: 'application/json' });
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
