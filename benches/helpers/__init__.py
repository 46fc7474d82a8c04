"""What the benchmarks share, and the client programs that they start."""
