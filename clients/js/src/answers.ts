// What the headers and the failures of an answer mean.

import { AccessDeniedError, ConflictError, type DkvsError, InvalidRequestError, SiblingsError } from './errors.js';
import type { Answer, NoAnswer } from './transport.js';

/** A header that every answer of this kind has. A 404 without it is about the URL, not about the key. */
export function header(answer: Answer, name: string): string {
  const value = answer.headers[name];
  if (typeof value === 'string') return value;
  throw new InvalidRequestError(`${answer.url} answers ${answer.status} without ${name}: check the URL and the release`);
}

export const entityTag = (answer: Answer): string => header(answer, 'etag').replace(/^(W\/)?"|"$/g, '');

/** When the value that a get has found expires. It is a time of the cluster, so this machine's clock has no say. */
export const expiryIn = (answer: Answer): string | undefined => answer.headers['dkvs-expires-ms']?.toString();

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

export function mayHaveRun(answer: Answer | NoAnswer): boolean {
  if ('reason' in answer) return answer.wasConnected;
  // A proxy's own 503 has no kind, and promises nothing.
  if (answer.status === 503) return failure(answer).kind === undefined;
  return answer.status >= 500;
}
