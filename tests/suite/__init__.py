"""The program behind `script/test`: it divides the test files among processes, runs them, and sums up."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
