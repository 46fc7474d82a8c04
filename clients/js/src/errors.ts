/** The base of all failures of a request. A failed write has no effect, unless it is an {@link UnknownOutcomeError}. */
export class DkvsError extends Error {
  override name: string = this.constructor.name;
}

/** Too few servers have answered in time. Nothing was written, so try again. */
export class UnavailableError extends DkvsError {}

/** The write may take effect now, later or never. */
export class UnknownOutcomeError extends DkvsError {
  /** @param operation If it is set, repeat the change of the register with it, and the change counts once. */
  constructor(message: string, readonly operation?: string) {
    super(message);
  }
}

/** The condition of a change does not hold, or another holds the lock. */
export class ConflictError extends DkvsError {}

/** The key has concurrent values. Merge them with `update`. */
export class SiblingsError extends DkvsError {}

/** The lease of a lock was not renewed in time, or the lock was deleted. Another may hold it by now. */
export class LockLostError extends DkvsError {}

/** The credential is missing or wrong, or its role does not allow the request. */
export class AccessDeniedError extends DkvsError {}

/** The request is wrong, so repeating it cannot help. */
export class InvalidRequestError extends DkvsError {}

/**
 * The call has succeeded, but a number cannot hold its sum. An addition has counted.
 *
 * It is no {@link DkvsError}, because programs repeat a call after those, or rely on its having no effect.
 */
export class SumRangeError extends RangeError {
  override name = 'SumRangeError';
  // A field with a bigint would make JSON.stringify throw in a logger.
  readonly #sum: bigint;

  constructor(message: string, sum: bigint) {
    super(message);
    this.#sum = sum;
  }

  /** The exact sum. */
  get sum(): bigint {
    return this.#sum;
  }
}
