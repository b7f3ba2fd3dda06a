"""The parts of a worker that can be full, and the remedy for each. Incidents and the forecast show them. Pure."""

from enum import StrEnum


class Capacity(StrEnum):
    """The kinds of places for runs. Each value is the key under which workers announce their number."""

    POOL = "most"
    COMMANDS = "commands"
    LOOPS = "places"


MAXIMUM = "The workers' maximum of processes is reached: raise PUNCTUAL_WORKER_MAX_PROCESSES or add a worker."
MEMORY = "The workers' memory has no room for more runs: give them more memory or add a worker."
PROCESSES = "The workers' limit of processes or open files is reached: raise it or add a worker."
PROCESSORS = "The workers' processors are fully used: give them more processors or add a worker."
POOL = "All pool processes are busy: add a worker, or declare functions that wait with threaded=True."
PLACES = "The event loops have no free place: raise PUNCTUAL_ASYNC_RUNS or add a worker."
HOST = "A slow host has all its places: lower the timeout, raise PUNCTUAL_ASYNC_RUNS_PER_HOST or add a worker."
CONNECTIONS = "PostgreSQL's connection limit has kept the workers out: raise it, or close other connections."
