"""The result of a count that stops early."""


class AtLeast(int):
    """A lower bound. Sums stay lower bounds, and it is formatted with one significant digit, as in `10,000+`."""

    def __add__(self, other: int) -> "AtLeast":
        return AtLeast(int(self) + int(other))

    __radd__ = __add__

    def __sub__(self, exact: int) -> "AtLeast":
        return self + -exact

    def __format__(self, spec: str) -> str:
        unit = 10 ** (len(str(int(self))) - 1)
        return f"{self // unit * unit:{spec}}+"
