// Takes a request from server to server, for as long as repeating it can do no harm.
//
//   the server was not reached, or answers 503    nothing was written: try the next one
//   it answers 504, or its answer is lost         a write may take effect: go on only if a second copy is harmless

import { header, mayHaveRun, refusal } from './answers.js';
import { type Query, queryString } from './encoding.js';
import { type DkvsError, InvalidRequestError, UnavailableError, UnknownOutcomeError } from './errors.js';
import { type Answer, type Message, type NoAnswer, type Purpose, Transport } from './transport.js';
import { pause, TIMER_MAX_MS } from './waiting.js';

export const OPERATION = 'dkvs-operation';

/** How long a watch or a lock waits at one server. A frozen server is noticed after that. */
export const POLL_MS = 10_000;

const FIRST_PAUSE_MS = 50;
const LONGEST_PAUSE_MS = 1_000;

/** A silent server takes at least a third of the timeout, so that a slow one is not given up too soon. */
const SHARES_MAX = 3;

/** The last attempt gets this long, even if less is left of the timeout. */
const ATTEMPT_MIN_MS = 1_000;

/** The part of an attempt for which the server may work. The rest is for its answer to arrive. */
const SERVER_PART = 0.9;

export interface Request {
  method: string;
  path: string;
  /** The statuses that the operation understands. */
  answers: number[];
  query?: Query;
  headers?: Record<string, string>;
  body?: Uint8Array;
  /** Set for a write: whether a second copy is harmless. That of a register's change is, once it has an operation id. */
  write?: 'repeatable' | 'once';
  /** How long a server may hold it on purpose. */
  waitMs?: number;
  timeoutMs?: number;
  signal?: AbortSignal;
  /** The pool. By default that depends on `waitMs`. */
  purpose?: Purpose;
  /** Whether a closed client still tries each server once. */
  outlivesClient?: boolean;
}

export interface FinalAnswer extends Answer {
  /** Whether an earlier copy of the request may have run. */
  isRepeated: boolean;
}

/** The HTTP front ends of one cluster. All requests go to the same one until it fails. */
export class Servers {
  readonly #transports: Transport[];
  readonly #headers: Record<string, string>;
  readonly #closing = new AbortController();
  #current = 0;

  constructor(urls: readonly string[], readonly timeoutMs: number, credential?: string, ca?: Buffer) {
    if (urls.length === 0) throw new InvalidRequestError('a client needs at least one URL');
    this.#transports = urls.map(url => new Transport(checked(url), ca));
    this.#headers = credential === undefined ? {} : { authorization: bearer(credential) };
  }

  get isClosed(): boolean {
    return this.#closing.signal.aborted;
  }

  checkOpen(): void {
    if (this.isClosed) throw closed();
  }

  /** Returns an answer with one of the request's `answers`. */
  async ask(original: Request): Promise<FinalAnswer> {
    const request = { ...original, headers: { ...this.#headers, ...original.headers } };
    const deadline = performance.now() + (request.waitMs ?? 0) + (request.timeoutMs ?? this.timeoutMs);
    const count = this.#transports.length;
    const failures = new Failures(request);
    let server = this.#current;
    let pauseMs = FIRST_PAUSE_MS;
    for (let tries = 1; !this.isClosed || (request.outlivesClient && tries <= count); tries++) {
      const transport = this.#transports[server]!;
      const answer = await this.#send(request, transport, deadline);
      if ('status' in answer && request.answers.includes(answer.status)) return { ...answer, isRepeated: failures.mayHaveRun };
      request.signal?.throwIfAborted();
      failures.add(transport, answer);
      if ('status' in answer && answer.status < 500) throw failures.unknownOr(refusal(answer));
      if (failures.untrusted.size === count) throw failures.unknownOr(new InvalidRequestError(failures.listed()));
      if ('status' in answer && answer.headers[OPERATION]) {
        request.headers[OPERATION] = header(answer, OPERATION);
        request.write = 'repeatable';
      }
      // A late failure must not take other requests away from a server that they have found since.
      if (this.#current === server) this.#current = (server + 1) % count;
      server = (server + 1) % count;
      if (performance.now() >= deadline || (failures.mayHaveRun && request.write === 'once')) {
        throw failures.unknownOr(new UnavailableError(failures.listed()));
      }
      if (tries % count === 0) {
        await pause(pauseMs, this.#signals(request));
        pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS);
      }
    }
    throw failures.unknownOr(closed());
  }

  close(): void {
    this.#closing.abort();
    for (const transport of this.#transports) transport.close();
  }

  /** Makes one attempt. */
  #send(request: Request, transport: Transport, deadline: number): Promise<Answer | NoAnswer> {
    const { path, query = {} } = request;
    const parameters = path.includes('~') ? { ...query, escape: 'tilde' } : query;
    return transport.send({ ...this.#message(request, deadline), path: `v2/${path}?${queryString(parameters)}` });
  }

  #message(request: Request, deadline: number): Omit<Message, 'path'> {
    const { method, body, waitMs = 0 } = request;
    const timeoutMs = Math.min(request.timeoutMs ?? this.timeoutMs, TIMER_MAX_MS);
    const leftMs = Math.max(Math.ceil(deadline - performance.now()), ATTEMPT_MIN_MS);
    const shareMs = Math.min(timeoutMs / Math.min(this.#transports.length, SHARES_MAX), leftMs);
    // A request that has no second chance gets all the time.
    const answerMs = request.write === 'once' ? timeoutMs : shareMs;
    return {
      method,
      headers: { ...request.headers, 'dkvs-timeout': String(Math.ceil(SERVER_PART * answerMs) / 1_000) },
      body,
      purpose: request.purpose ?? (waitMs > 0 ? 'polls' : 'calls'),
      queueMs: waitMs + shareMs,
      connectMs: shareMs,
      silenceMs: waitMs + answerMs,
      signals: this.#signals(request),
    };
  }

  #signals({ signal, outlivesClient }: Request): AbortSignal[] {
    const signals = outlivesClient ? [] : [this.#closing.signal];
    return signal ? [...signals, signal] : signals;
  }
}

/** What the failed attempts of one request have shown. */
class Failures {
  readonly untrusted = new Set<Transport>();
  readonly #reasons = new Map<string, string>();
  mayHaveRun = false;

  constructor(private readonly request: Request) {}

  add(transport: Transport, answer: Answer | NoAnswer): void {
    this.#reasons.set(transport.name, 'status' in answer ? refusal(answer).message : answer.reason);
    this.mayHaveRun ||= mayHaveRun(answer);
    if ('reason' in answer && answer.isUntrusted) this.untrusted.add(transport);
  }

  listed(): string {
    return [...this.#reasons].map(([url, reason]) => `${url}: ${reason}`).join('; ');
  }

  /** Any other error would promise that the write has no effect. */
  unknownOr(error: DkvsError): DkvsError {
    const { write, headers } = this.request;
    if (write === undefined || !this.mayHaveRun) return error;
    return new UnknownOutcomeError(`the write may take effect now, later or never (${this.listed()})`, headers?.[OPERATION]);
  }
}

const closed = (): DkvsError => new InvalidRequestError('the client is closed');

function checked(url: string): URL {
  if (/^\s*https?:\/\//.test(url) && URL.canParse(url)) return new URL(url);
  // A login or a query may have a password, which may itself have any character.
  const shown = /[@?#]/.test(url) ? url.replace(/^(\s*\w+:\/\/)?.*/s, '$1***') : url;
  throw new InvalidRequestError(`${JSON.stringify(shown)} is no URL of an HTTP front end, such as http://127.0.0.1:8080`);
}

function bearer(credential: string): string {
  if (/^\s*[!-~]*\s*$/.test(credential)) return `Bearer ${credential.trim()}`;
  throw new InvalidRequestError('the credential must be the one line that dkvs-server keygen has printed');
}
