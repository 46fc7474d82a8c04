"""The parts of packaging/check."""
