"""`script/bench interfaces`: the cost of each feature through each interface, at several sizes of an installation.

`command` fills an `installation` with a `population`, and calls the groups of `features`. Each of their lines asks the
`bench` for a row, which the `meter` measures. `report` prints the rows and ranks their gaps.
"""
