"""The names of the tasks of entries. They are printable, short and unique."""

from collections.abc import Mapping

from punctual.converters.drafts import MAX_NAME, Names, numbered


def tidy(name: str) -> str:
    if not name.isprintable():
        name = "".join(each if each.isprintable() else " " for each in name)
    return " ".join(name.split())[:MAX_NAME]


def changed(names: Mapping[str, str], previous: Mapping[str, str]) -> dict[str, str]:
    """Return the names that differ from those of the entries, by key.

    A number stays while the process runs, because the task of a deleted entry still has the plain name for a moment.
    """
    untidy = sorted((name, key) for key, name in names.items() if not name or tidy(name) != name)
    if not untidy:
        return {}
    taken = Names()
    taken.used.update(names.values())
    chosen = {}
    for name, key in untidy:
        wanted = tidy(name) or tidy(key) or "unnamed"
        number = previous.get(key, "").rpartition(" ")[2]
        if number.isdecimal() and previous[key] == numbered(wanted, int(number)):
            wanted = previous[key]
        chosen[key] = taken.unique(wanted)
    return chosen
