// Sends one HTTP request. Unlike `fetch`, it tells whether a failed request may have reached the server.

import type { ClientRequest, IncomingHttpHeaders } from 'node:http';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';

import { Pool } from './pool.js';
import { isAborted, onAbort, pollSockets, TIMER_MAX_MS } from './waiting.js';

/** Each purpose has its own pool, so that watches cannot hold up calls, and neither can cost a lock its lease. */
const CONNECTIONS_MAX = { calls: 64, polls: 2_048, leases: 16 };

/** The answer to a get has the key's context twice, and the longest has 164,000 digits. */
const HEAD_LEN_MAX = 384 * 1_024;

const TIMED_OUT = 'timed out';

export type Purpose = keyof typeof CONNECTIONS_MAX;

export interface Message {
  method: string;
  /** Below the server's URL. It is sent as it is. */
  path: string;
  headers: Record<string, string>;
  body?: Uint8Array;
  purpose: Purpose;
  queueMs: number;
  connectMs: number;
  silenceMs: number;
  signals: AbortSignal[];
}

export interface Answer {
  url: string;
  status: number;
  headers: IncomingHttpHeaders;
  body: Buffer;
}

export interface NoAnswer {
  reason: string;
  wasConnected: boolean;
  /** The server has no certificate that can be verified, so trying it again cannot help. */
  isUntrusted?: boolean;
}

/** The connections to one server. */
export class Transport {
  /** The URL for messages, without any password. */
  readonly name: string;
  /** The path of the URL, with a slash at its end. */
  readonly root: string;
  readonly #pools: Record<Purpose, Pool>;

  constructor(url: URL, ca?: Buffer) {
    const pool = (purpose: Purpose): Pool => new Pool(url, CONNECTIONS_MAX[purpose], ca);
    this.name = url.origin + url.pathname;
    this.root = url.pathname.replace(/\/*$/, '/');
    this.#pools = { calls: pool('calls'), polls: pool('polls'), leases: pool('leases') };
  }

  async send(message: Message): Promise<Answer | NoAnswer> {
    const { method, path, headers, purpose, queueMs, signals } = message;
    const pool = this.#pools[purpose];
    if (!(await pool.acquire(queueMs, signals))) {
      return { reason: `all ${CONNECTIONS_MAX[purpose]} connections of this client are busy`, wasConnected: false };
    }
    try {
      // Only then does the pool know which connections the server has closed.
      await pollSockets();
      if (isAborted(signals)) return { reason: 'aborted', wasConnected: false };
      const request = pool.request({ method, headers, path: this.root + path, maxHeaderSize: HEAD_LEN_MAX });
      const answer = await exchange(request, message, this.name);
      // A waiting write can still go to another server. Once it is sent to a silent one, its outcome is unknown.
      if ('reason' in answer && answer.reason === TIMED_OUT) pool.dismissQueue();
      return answer;
    } finally {
      pool.release();
    }
  }

  close(): void {
    for (const pool of Object.values(this.#pools)) pool.close();
  }
}

function exchange(request: ClientRequest, message: Message, url: string): Promise<Answer | NoAnswer> {
  return new Promise(resolve => {
    const wasConnected = limitTime(request, message);
    const unsubscribe = onAbort(message.signals, () => request.destroy(new Error('aborted')));
    const end = (result: Answer | NoAnswer): void => {
      unsubscribe();
      resolve(result);
    };
    const fail = (error: Error): void => end(noAnswer(error, request.socket, wasConnected()));
    request.on('error', fail);
    request.on('response', response => {
      const chunks: Buffer[] = [];
      response.on('data', (chunk: Buffer) => chunks.push(chunk));
      response.on('error', fail);
      response.on('end', () => {
        end({ url, status: response.statusCode ?? 0, headers: response.headers, body: Buffer.concat(chunks) });
        // The rest of a refused upload would keep a connection that the pool no longer counts.
        if (request.socket?.writableLength) request.socket.destroy();
      });
    });
    request.end(message.body);
  });
}

/** Ends a request that does not connect, or whose server is silent. The result tells whether it has connected. */
function limitTime(request: ClientRequest, { connectMs, silenceMs }: Message): () => boolean {
  let wasConnected = false;
  request.on('socket', socket => {
    const connected = (): void => {
      wasConnected = true;
      socket.setTimeout(Math.min(silenceMs, TIMER_MAX_MS));
    };
    const timedOut = async (): Promise<void> => {
      const { bytesRead } = socket;
      // After a pause of the program, timers run first, although the answer may have arrived long ago.
      if (wasConnected) await pollSockets();
      if (socket.bytesRead === bytesRead) request.destroy(new Error(TIMED_OUT));
    };
    socket.on('timeout', timedOut);
    request.on('close', () => socket.off('timeout', timedOut));
    if (request.reusedSocket) {
      connected();
    } else {
      socket.setTimeout(connectMs);
      socket.once(socket instanceof TLSSocket ? 'secureConnect' : 'connect', connected);
    }
  });
  return () => wasConnected;
}

function noAnswer(error: NodeJS.ErrnoException, socket: Socket | null, wasConnected: boolean): NoAnswer {
  const reason = error.message || (error.code ?? error.name);
  if (!wasConnected && socket instanceof TLSSocket) {
    if (socket.authorizationError) {
      return { reason: `its certificate cannot be verified (${reason})`, wasConnected, isUntrusted: true };
    }
    // OpenSSL says one of these when the answer to its handshake is plain text.
    if (/wrong version number|packet length too long/.test(reason)) {
      return { reason: 'it has no certificate, because it does not speak TLS', wasConnected, isUntrusted: true };
    }
  }
  return { reason, wasConnected };
}
