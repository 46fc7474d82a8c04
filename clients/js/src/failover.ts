// Takes a request from server to server, for as long as repeating it can do no harm.
//
//   the server was not reached, or answers 503    nothing was written: try the next one
//   it answers 504, or its answer is lost         a write may take effect: go on only if a second copy is harmless

import { setTimeout as sleep } from 'node:timers/promises';

import {
  AccessDeniedError,
  ConflictError,
  type DkvsError,
  InvalidRequestError,
  SiblingsError,
  UnavailableError,
  UnknownOutcomeError,
} from './errors.js';
import { type Answer, type NoAnswer, Transport } from './transport.js';

/** A key or a value. Text is sent as UTF-8. */
export type Data = string | Uint8Array;

export const OPERATION = 'dkvs-operation';

/** How long a watch or a lock waits at one server. A frozen server is noticed after that. */
export const POLL_MS = 10_000;

const FIRST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 1_000;

/** A silent server takes at least a third of the timeout, so that a slow one is not given up too soon. */
const SHARES_MAX = 3;

export interface Request {
  method: string;
  path: string;
  /** The statuses that the operation understands. */
  answers: number[];
  query?: Record<string, string | number | bigint | boolean | Uint8Array | undefined>;
  headers?: Record<string, string>;
  body?: Uint8Array;
  /** Set for a write: whether a second copy is harmless. That of a register's change is, once it has an operation id. */
  write?: 'repeatable' | 'once';
  /** How long a server may hold it on purpose. */
  waitMs?: number;
  timeoutMs?: number;
  signal?: AbortSignal;
}

/** The HTTP front ends of one cluster. All requests go to the same one until it fails. */
export class Servers {
  readonly #transports: Transport[];
  readonly #headers: Record<string, string>;
  #current = 0;
  #isClosed = false;

  constructor(urls: readonly string[], readonly timeoutMs: number, credential?: string, ca?: string | Uint8Array) {
    if (urls.length === 0 || !(timeoutMs > 0)) {
      throw new InvalidRequestError('a client needs at least one URL, and a timeout above 0');
    }
    this.#transports = urls.map(url => new Transport(checked(url), ca));
    this.#headers = credential === undefined ? {} : { authorization: bearer(credential) };
  }

  /** Returns an answer with one of the request's `answers`. */
  async ask(original: Request): Promise<Answer> {
    const request = { ...original, headers: { ...this.#headers, ...original.headers } };
    const deadline = performance.now() + (request.waitMs ?? 0) + (request.timeoutMs ?? this.timeoutMs);
    const failures = new Map<string, string>();
    const listed = (): string => [...failures].map(([url, reason]) => `${url}: ${reason}`).join('; ');
    const unknown = (): DkvsError =>
      new UnknownOutcomeError(`the write may take effect now, later or never (${listed()})`, request.headers[OPERATION]);
    let mayBeWritten = false;
    for (let tries = 1, pauseMs = FIRST_PAUSE_MS; !this.#isClosed; tries++) {
      const server = this.#current;
      const transport = this.#transports[server]!;
      const answer = await this.#send(request, transport);
      if ('status' in answer && request.answers.includes(answer.status)) return answer;
      request.signal?.throwIfAborted();
      failures.set(transport.url.href, 'status' in answer ? refusal(answer).message : answer.reason);
      if ('status' in answer && answer.status < 500) throw mayBeWritten ? unknown() : refusal(answer);
      if ('status' in answer && answer.headers[OPERATION]) {
        request.headers[OPERATION] = header(answer, OPERATION);
        request.write = 'repeatable';
      }
      this.#current = (server + 1) % this.#transports.length;
      mayBeWritten ||= request.write !== undefined && mayHaveRun(answer);
      if (performance.now() >= deadline || (mayBeWritten && request.write === 'once')) {
        throw mayBeWritten ? unknown() : new UnavailableError(listed());
      }
      if (tries % this.#transports.length === 0) {
        await sleep(pauseMs, undefined, { signal: request.signal });
        pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS);
      }
    }
    throw mayBeWritten ? unknown() : new InvalidRequestError('the client is closed');
  }

  close(): void {
    this.#isClosed = true;
    for (const transport of this.#transports) transport.close();
  }

  #send(request: Request, transport: Transport): Promise<Answer | NoAnswer> {
    const { method, headers = {}, body, signal, waitMs = 0, timeoutMs = this.timeoutMs } = request;
    const shareMs = timeoutMs / Math.min(this.#transports.length, SHARES_MAX);
    // A request that has no second chance gets all the time.
    const silenceMs = waitMs + (request.write === 'once' ? timeoutMs : shareMs);
    const query = Object.entries(request.query ?? {})
      .filter(([, value]) => value !== undefined)
      .map(([name, value]) => `${encoded(name)}=${encoded(value instanceof Uint8Array ? value : String(value))}`);
    const path = `v2/${request.path}?${query.join('&')}`;
    return transport.send({ method, path, headers, body, signal, connectMs: shareMs, silenceMs });
  }
}

export function toBuffer(data: Data): Buffer {
  // Buffer.from would also take an array, and make zeros of its strings.
  if (typeof data === 'string' || data instanceof Uint8Array) return Buffer.from(data);
  throw new TypeError(`a key or a value must be a string or a Uint8Array, not ${typeof data}`);
}

/** A key as one segment of a path. */
export function escaped(key: Data): string {
  const text = encoded(key);
  if (text === '') throw new InvalidRequestError('the key is empty');
  return text;
}

function encoded(data: Data): string {
  const text = toBuffer(data).toString('latin1');
  return text.replace(/[^\w~-]/g, byte => `%${byte.charCodeAt(0).toString(16).padStart(2, '0')}`);
}

export const seconds = (ms?: number): number | undefined => (ms === undefined ? undefined : ms / 1_000);

/** A header that every answer of this kind has. A 404 without it is about the URL, not about the key. */
export function header(answer: Answer, name: string): string {
  const value = answer.headers[name];
  if (typeof value === 'string') return value;
  throw new InvalidRequestError(`${answer.url} answers ${answer.status} without ${name}: check the URL and the release`);
}

export const entityTag = (answer: Answer): string => header(answer, 'etag').replace(/^(W\/)?"|"$/g, '');

export function refusal(answer: Answer): DkvsError {
  const { kind, error = `status ${answer.status} from ${answer.url}` } = failure(answer);
  if (kind === 'conflict') return new ConflictError(error);
  if (kind === 'too_many_siblings') return new SiblingsError(error);
  return [401, 403].includes(answer.status) ? new AccessDeniedError(error) : new InvalidRequestError(error);
}

function failure(answer: Answer): { kind?: string; error?: string } {
  try {
    return JSON.parse(answer.body.toString()) ?? {};
  } catch {
    return {};
  }
}

function mayHaveRun(answer: Answer | NoAnswer): boolean {
  // A proxy's own 503 has no kind, and promises nothing.
  return 'status' in answer ? answer.status !== 503 || failure(answer).kind === undefined : answer.wasConnected;
}

function checked(url: string): URL {
  if (/^\s*https?:\/\//.test(url) && URL.canParse(url)) return new URL(url);
  throw new InvalidRequestError(`${JSON.stringify(url)} is no URL of an HTTP front end, such as http://127.0.0.1:8080`);
}

function bearer(credential: string): string {
  if (/^\s*[!-~]*\s*$/.test(credential)) return `Bearer ${credential.trim()}`;
  throw new InvalidRequestError('the credential must be the one line that dkvs-server keygen has printed');
}
