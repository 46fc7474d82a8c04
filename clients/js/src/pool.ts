// A bounded pool of connections to one server.
//
// Node's agent keeps the sockets. The queue is our own, because that of the agent has no timeout, and hands a socket to
// the next request before it can have seen that the server has closed it.

import http from 'node:http';
import https from 'node:https';
import type { Socket } from 'node:net';

import { onTimeoutOrAbort } from './waiting.js';

/** Servers close an idle connection after 30 s. A write that met that moment would have an unknown outcome. */
const IDLE_MAX_MS = 5_000;

export class Pool {
  readonly #agent: http.Agent;
  /** The requests that wait for a permit, oldest first. */
  readonly #queue = new Set<(isAdmitted: boolean) => void>();
  /** It also sees later entries. A new iterator would step over all deleted ones, which makes a burst quadratic. */
  #oldest = this.#queue.values();
  /** By the wall clock, which also runs while the machine is suspended. */
  readonly #idleSince = new WeakMap<Socket, number>();
  #permits: number;
  #isClosed = false;

  constructor(private readonly url: URL, connectionsMax: number, ca?: Buffer) {
    const options = { keepAlive: true, timeout: IDLE_MAX_MS, maxFreeSockets: connectionsMax, scheduling: 'lifo' } as const;
    this.#permits = connectionsMax;
    this.#agent = url.protocol === 'https:' ? new https.Agent({ ...options, ca }) : new http.Agent(options);
    this.#agent.on('free', (socket: Socket) => {
      this.#idleSince.set(socket, Date.now());
      // A server that stops sends a 503 on idle connections. Node.js would drop it, and might still use the connection.
      socket.on('data', destroy);
      if (this.#isClosed) socket.destroy();
    });
  }

  /** Waits for the permit to use one connection, and returns whether it has come. */
  async acquire(timeoutMs: number, signals: AbortSignal[]): Promise<boolean> {
    if (this.#permits > 0) {
      this.#permits--;
      return true;
    }
    return new Promise(resolve => {
      const endWait = (isAdmitted: boolean): void => {
        cancel();
        this.#queue.delete(endWait);
        resolve(isAdmitted);
      };
      const cancel = onTimeoutOrAbort(timeoutMs, signals, () => endWait(false));
      this.#queue.add(endWait);
    });
  }

  release(): void {
    if (this.#queue.size > 0) {
      this.#oldest.next().value?.(true);
    } else {
      this.#permits++;
      // An iterator that rests keeps the memory of all entries that were deleted since.
      this.#oldest = this.#queue.values();
    }
  }

  /** Ends all waits without a permit. */
  dismissQueue(): void {
    for (const endWait of this.#queue) endWait(false);
  }

  /** Begins a request. The caller has a permit. */
  request(options: http.RequestOptions): http.ClientRequest {
    this.#dropStale();
    const request = (this.url.protocol === 'https:' ? https : http).request(this.url, { ...options, agent: this.#agent });
    return request.on('socket', socket => {
      socket.off('data', destroy);
      // Node.js removes its own listener when the answer ends. If the upload fails later, that would end the process.
      if (!request.reusedSocket) socket.on('error', destroy);
    });
  }

  /** Closes the idle connections, and the others once their requests have ended. */
  close(): void {
    this.#isClosed = true;
    for (const socket of this.#idle()) socket.destroy();
  }

  /** The agent's own idle timer cannot run while the program is busy. */
  #dropStale(): void {
    // The agent takes the last socket that is not destroyed.
    for (const socket of this.#idle().reverse()) {
      const idleMs = Math.abs(Date.now() - (this.#idleSince.get(socket) ?? 0));
      if (socket.readable && socket.writable && idleMs <= IDLE_MAX_MS) return;
      socket.destroy();
    }
  }

  #idle(): Socket[] {
    // The agent has one list for each server, and serves only one.
    const [sockets = []] = Object.values(this.#agent.freeSockets);
    return [...sockets];
  }
}

function destroy(this: Socket): void {
  this.destroy();
}
