// Sends one HTTP request. Unlike `fetch`, it tells whether a failed request may have reached the server.

import http from 'node:http';
import https from 'node:https';
import type { Socket } from 'node:net';

/** Servers close an idle connection after 30 s. A write that met that moment would have an unknown outcome. */
const IDLE_MS = 5_000;

export interface Message {
  method: string;
  /** Below the server's URL. It is sent as it is, also with a segment such as `..`. */
  path: string;
  headers: Record<string, string>;
  body?: Uint8Array;
  connectMs: number;
  silenceMs: number;
  signal?: AbortSignal;
}

export interface Answer {
  url: string;
  status: number;
  headers: http.IncomingHttpHeaders;
  body: Buffer;
}

export interface NoAnswer {
  reason: string;
  wasConnected: boolean;
}

/** The connections to one server. */
export class Transport {
  readonly #agent: http.Agent;
  readonly #isEncrypted: boolean;

  constructor(readonly url: URL, ca?: string | Uint8Array) {
    const options = { keepAlive: true, timeout: IDLE_MS };
    this.#isEncrypted = url.protocol === 'https:';
    this.#agent = this.#isEncrypted ? new https.Agent({ ...options, ca: ca && Buffer.from(ca) }) : new http.Agent(options);
    this.#agent.on('free', (socket: Socket) => socket.on('data', closeIdle));
  }

  send({ method, path, headers, body, connectMs, silenceMs, signal }: Message): Promise<Answer | NoAnswer> {
    return new Promise(resolve => {
      const options = { method, headers, signal, agent: this.#agent, timeout: connectMs };
      const wholePath = this.url.pathname.replace(/\/*$/, '/') + path;
      const request = (this.#isEncrypted ? https : http).request(this.url, { ...options, path: wholePath });
      let wasConnected = false;
      const connected = (): void => {
        wasConnected = true;
        request.setTimeout(silenceMs);
      };
      const failed = (error: NodeJS.ErrnoException): void => {
        resolve({ reason: error.message || (error.code ?? error.name), wasConnected });
      };
      request.on('socket', socket => {
        socket.off('data', closeIdle);
        if (request.reusedSocket) connected();
        else socket.once(this.#isEncrypted ? 'secureConnect' : 'connect', connected);
      });
      request.on('timeout', () => request.destroy(new Error('timed out')));
      request.on('error', failed);
      request.on('response', response => {
        const chunks: Buffer[] = [];
        response.on('data', (chunk: Buffer) => chunks.push(chunk));
        response.on('error', failed);
        response.on('end', () => {
          const status = response.statusCode ?? 0;
          resolve({ url: this.url.href, status, headers: response.headers, body: Buffer.concat(chunks) });
        });
      });
      request.end(body);
    });
  }

  close(): void {
    this.#agent.destroy();
  }
}

/** A server that stops sends a 503 on idle connections. Node.js would drop it, and might still use the connection. */
function closeIdle(this: Socket): void {
  this.destroy();
}
