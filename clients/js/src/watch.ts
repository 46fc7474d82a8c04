// Follows a quorum key, an item or a register by long polls.

import { entityTag } from './answers.js';
import { seconds } from './encoding.js';
import { POLL_MS, type Request, type Servers } from './failover.js';
import type { Answer } from './transport.js';

/** Yields the answer to `get` for each state after the cursor, or from the present one on, until the client is closed. */
export async function* states(servers: Servers, get: Request, cursor?: string | number): AsyncGenerator<Answer, void> {
  servers.checkOpen();
  const query = { ...get.query, wait: seconds(POLL_MS) };
  const poll = { ...get, answers: [...get.answers, 304], query, waitMs: POLL_MS };
  try {
    for (;;) {
      const answer = await servers.ask(cursor === undefined ? get : { ...poll, headers: { 'if-none-match': `"${cursor}"` } });
      if (answer.status === 304) continue;
      cursor = entityTag(answer);
      yield answer;
    }
  } catch (error) {
    if (!servers.isClosed) throw error;
  }
}
