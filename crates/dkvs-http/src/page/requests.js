// Asks the front end. All addresses are relative, because a proxy may serve it below a path.

const TIMEOUT_MS = 15_000;
/** The longest value needs this time on a slow connection. */
const LONG_TIMEOUT_MS = 300_000;
/** A proxy sends each request to its next server, even if that is down. The page only reads, so it may ask again. */
const TRIES_MAX = 5;
/** A later failure is the cluster's own verdict, which another server would repeat. */
const RETRY_WITHIN_MS = 1000;

/** A request without a good answer. */
class Failure extends Error {
  /**
   * @param {string} message
   * @param {number} status The status is 0 unless DKVS itself has answered.
   */
  constructor(message, status = 0) {
    super(message);
    this.status = status;
  }
}

/**
 * Returns whether the same request may succeed later, as it does after an outage.
 * @param {Error} error
 */
const isTransient = error => error instanceof Failure && [0, 503, 504].includes(error.status);

/** The requests of one view. A new one cancels the one before, so a late answer never replaces a newer one. */
class Latest {
  #controller = new AbortController();

  begin() {
    this.cancel();
    this.#controller = new AbortController();
    return this.#controller.signal;
  }

  cancel() {
    this.#controller.abort();
  }
}

/** @param {number} ms */
const sleep = ms => new Promise(done => setTimeout(done, ms));

/**
 * @param {string} path
 * @param {Record<string, string | null>} parameters The values are spellings. A null value is left out.
 */
function withQuery(path, parameters) {
  const pairs = Object.entries(parameters).flatMap(([name, value]) => value === null ? [] : `${name}=${toUrl(value)}`);
  return `${path}?${pairs.join('&')}`;
}

/**
 * Returns the answer's JSON, or throws a Failure. It always throws if `signal` has been aborted.
 * @param {string} path
 * @param {AbortSignal} signal
 */
async function ask(path, signal, timeoutMs = TIMEOUT_MS) {
  return jsonOf(await send(path, signal, timeoutMs), signal);
}

/**
 * Returns the answer's bytes, or throws as `ask` does.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {number} timeoutMs
 */
async function askBytes(path, signal, timeoutMs) {
  const answer = await send(path, signal, timeoutMs);
  if (!answer?.ok) await jsonOf(answer, signal);
  const body = await answer?.blob().catch(() => null);
  if (!body || signal.aborted) throw new Failure('the answer has broken off');
  return body;
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {number} timeoutMs
 */
async function send(path, signal, timeoutMs) {
  const options = { headers: authorization(), signal: AbortSignal.any([signal, AbortSignal.timeout(timeoutMs)]) };
  const began = performance.now();
  for (let tries = 1; ; tries++) {
    const answer = await fetch(path, options).catch(() => null);
    const isUnserved = answer?.status === 502 || answer?.status === 503;
    if (!isUnserved || tries === TRIES_MAX || performance.now() - began > RETRY_WITHIN_MS) return answer;
  }
}

/**
 * @param {Response | null} answer
 * @param {AbortSignal} signal
 */
async function jsonOf(answer, signal) {
  const json = await answer?.json().catch(() => null);
  if (!answer || signal.aborted) throw new Failure('the server of this page does not answer');
  if (!json || (!answer.ok && !json.error)) throw new Failure(`the answer, with status ${answer.status}, cannot be read`);
  if (answer.status === 401) setAccess('none');
  if (!answer.ok) throw new Failure(json.error, answer.status);
  if (json.now_ms) serverAheadMs = json.now_ms - Date.now();
  return json;
}
