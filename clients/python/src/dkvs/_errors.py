"""The exceptions. A failed write has no effect, unless it raises `UnknownOutcomeError`."""


class DkvsError(Exception):
    """The base of all exceptions of this package."""


class UnavailableError(DkvsError):
    """Too few servers have answered in time. Nothing was written, so try again."""


class UnknownOutcomeError(DkvsError):
    """The write may take effect now, later or never.

    If `operation` is set, repeat the change of the register with it, and the change counts once.
    """

    def __init__(self, message: str, operation: str | None = None) -> None:
        super().__init__(message)
        self.operation = operation


class ConflictError(DkvsError):
    """The condition of a change does not hold, or another holds the lock."""


class SiblingsError(DkvsError):
    """The key has concurrent values. Merge them with `update`."""


class LockLostError(DkvsError):
    """The lease of a lock was not renewed in time, or the lock was deleted. Another may hold it by now."""


class AccessDeniedError(DkvsError):
    """The credential is missing or wrong, or its role does not allow the request."""


class InvalidRequestError(DkvsError):
    """The request is wrong, so repeating it cannot help."""


class ArgumentError(InvalidRequestError, TypeError):
    """An argument or an option is wrong. Nothing was sent."""


class ClosedError(InvalidRequestError, RuntimeError):
    """The client was closed."""
