"""The program behind `script/test`: it starts the servers, runs pytest in phases, and sums up."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
