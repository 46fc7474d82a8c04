// Lets the user choose a space: the quorum keys, the partition keys of items, or a database. Each has its own names.

/**
 * @param {number} first
 * @param {number} length
 */
const numbersFrom = (first, length) => Array.from({ length }, (_, place) => String(first + place));

const REDIS_DATABASES = numbersFrom(0, 32);
/** In the old numbering of an upgraded cluster, the databases below this one are other names for registers and quorum keys. */
const FIRST_OLD_BUNDLE = 16;
const QUORUM_DATABASE = '100';
const REGISTER_DATABASES = numbersFrom(101, 16);
const DATABASES = [...REDIS_DATABASES, ...REGISTER_DATABASES];
const SPACES = ['keys', 'items', ...DATABASES];

const overviewRequests = new Latest();

/** @type {Overview | null} */
let overview = null;

/** @type {Space | null} */
let chosenSpace = null;

/** @param {Space} space */
const isDatabase = space => DATABASES.includes(space);

/** @param {Space} space */
function isBundle(space) {
  const db0 = overview?.redis_db0;
  return REDIS_DATABASES.includes(space) && (db0 === 'own' || Number(space) >= FIRST_OLD_BUNDLE || space === '0' && db0 === 'bundle');
}

/** @param {Space} space */
const spaceName = space => ({ keys: 'Quorum keys', items: 'Items' })[space] ?? `Database ${space}`;

/** @returns {Space} The space that a Redis client sees as its database 0. */
const redisDefault = () => ['own', 'atomic', 'bundle'].includes(overview?.redis_db0 ?? '') ? '0' : 'keys';

const usedDatabases = () => (overview?.databases ?? []).map(({ db }) => String(db));

/** @param {Space} space */
function spaceNote(space) {
  if (space === 'items') return 'Partition keys, each with its items in order. Redis clients do not see them.';
  const hasQuorumKeys = space === 'keys' || space === '0' && overview?.redis_db0 === 'quorum';
  const what = hasQuorumKeys ? 'Values, and counters, sets and hashes that merge.'
    : isBundle(space) ? 'The keys of one bundle, which live and change together.'
    : 'Registers, collections and locks.';
  const number = space !== 'keys' ? space : overview?.redis_db0 === 'quorum' ? `0 and ${QUORUM_DATABASE}` : QUORUM_DATABASE;
  return `${what} Redis clients see them in database ${number}.`;
}

/** @param {Space} space */
function spaceButton(space) {
  const count = overview?.databases?.find(({ db }) => String(db) === space)?.keys;
  const facts = dotted(count && `~${short(count)}`, space === 'keys' && overview?.redis_db0 === 'quorum' && 'Redis db 0');
  const button = make('button', { 'data-id': space, 'aria-pressed': space === chosenSpace }, spaceName(space));
  if (facts) button.append(' ', make('small', count ? { title: `About ${plural(count, 'key')}` } : {}, facts));
  button.onclick = () => visitSpace(space);
  return button;
}

function drawSpaces() {
  const offered = ['keys', 'items', redisDefault(), chosenSpace, ...usedDatabases()];
  redraw($('spaces'), SPACES.filter(space => offered.includes(space)).map(spaceButton));
  write($('space-note'), chosenSpace === null ? '' : spaceNote(chosenSpace));
}

/** Redis's database 0 comes first. Each space is asked, because the estimates also count expired keys. */
async function firstSpaceWithKeys() {
  for (const space of new Set([redisDefault(), 'keys', 'items', ...usedDatabases()])) {
    const asked = ask(`v2/browse/${space}?limit=1`, new AbortController().signal);
    // A space beyond the credential's limit is skipped. After another failure, its listing says what is wrong.
    if (await asked.then(page => page.keys.length > 0, error => error.status !== 403)) return space;
  }
  return redisDefault();
}

async function loadSpaces() {
  const signal = overviewRequests.begin();
  // Every database can be chosen without the overview, and the listing reports an outage.
  overview = await ask('v2/browse', signal).catch(() => overview);
  if (!signal.aborted) drawSpaces();
}

function clearSpaces() {
  overviewRequests.cancel();
  overview = null;
  chosenSpace = null;
  empty('spaces', 'space-note');
}

/** @param {Space} space */
const spaceOption = space => make('option', { value: space }, spaceName(space));

$('db').append(
  make('optgroup', { label: 'Redis databases' }, ...REDIS_DATABASES.map(spaceOption)),
  make('optgroup', { label: 'Registers' }, ...REGISTER_DATABASES.map(spaceOption)));
$('db').onchange = () => visitSpace(field('db').value);
// The menu is reset only when it loses the focus, because the arrow keys go on from the chosen option.
$('db').onblur = () => { field('db').value = ''; };
