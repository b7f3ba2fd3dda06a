"""The parts that a worker, a beat and Punctual's server all use."""
