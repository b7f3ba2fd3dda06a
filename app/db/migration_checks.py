"""Check before the first write that the pending migrations have the names and rights that they need.

Both follow from `alembic/schemas/`, so a new migration needs no entry here.
"""

from collections.abc import Collection, Iterator

from app import clock
from app.db import ownership, schema
from app.db.ownership import Relation
from app.db.schema import Execute, Objects, Refusal

FIRST_REVISION = "0100"
"""The revision with which a new database begins."""

NAME_REMEDY = 'Give Punctual its own database, or rename these objects: see "Share a database" in docs/upgrading.md'


def find_refusal(execute: Execute, target: str | None = None) -> Refusal | None:
    """Return all reasons why this user cannot migrate to `target`, by default the newest revision, or None."""
    if refusal := _check_version_table(execute, "SELECT"):
        return refusal
    revision = schema.revision(execute)
    if revision is not None and revision not in schema.recorded():
        return None
    oldest = revision or FIRST_REVISION
    revisions = [number for number in schema.recorded() if oldest <= number <= (target or number)]
    existing: Objects = {}
    taken = set()
    if revision:
        objects = schema.recorded()[revision]
        missing = ownership.parts_of(objects, ownership.missing_tables(execute, revision))
        existing = {name: text for name, text in objects.items() if name not in missing}
        taken = _with_kinds(execute, ownership.foreign_tables(execute, revision))
    taken |= _find_taken(execute, revisions, existing, may_be_own=revision is not None)
    found = [_refuse_names(taken), _check_rights(execute, revisions, existing)]
    if refusals := [refusal for refusal in found if refusal]:
        return Refusal("; ".join(each.text for each in refusals), ". ".join(each.remedy for each in refusals))
    return None


def check_drop(execute: Execute, revision: str) -> Refusal | None:
    """Refuse to drop the tables of a revision if one of them may belong to another app."""
    return _refuse_names(_with_kinds(execute, ownership.doubtful_tables(execute, revision)))


def check_load(execute: Execute, revision: str, *, was_in_use: bool) -> Refusal | None:
    """Refuse to load a backup if that or its migration needs a name that is taken."""
    revisions = [number for number in schema.recorded() if number >= revision]
    return _refuse_names(_find_taken(execute, revisions, {}, may_be_own=was_in_use))


def _refuse_names(taken: Collection[str]) -> Refusal | None:
    if not taken:
        return None
    return Refusal(f"other objects have names that Punctual needs: {', '.join(sorted(taken))}", NAME_REMEDY)


def _with_kinds(execute: Execute, names: Collection[str]) -> set[str]:
    return {f"{relation.kind} {name}" for name, relation in ownership.relations(execute).items() if name in names}


def _find_taken(execute: Execute, revisions: list[str], existing: Objects, *, may_be_own: bool) -> set[str]:
    """Return the objects whose names these revisions need, even if a later one of them drops the name again.

    With `may_be_own`, accept objects that an interrupted migration has left.
    """
    present = ownership.relations(execute)
    types = {name for (name,) in execute(_LIST_TYPES)}
    functions = {signature for signature, _, _ in execute(_LIST_FUNCTIONS)}
    bodies = schema.describe(execute, ())
    taken = set()
    for revision, name, text in _new_objects(revisions, existing):
        kind, _, own_name = name.partition(" ")
        if own_name in functions and not (may_be_own and _is_recorded(name, bodies.get(name))):
            taken.add(name)
        if kind == "table" and own_name in types:  # each table is also a type
            taken.add(f"type {own_name}")
        for needed in present.keys() & _relation_names(name, text, present):
            if not (may_be_own and _is_left_over(execute, revision, name, present[needed])):
                taken.add(f"{present[needed].kind} {needed}")
    return taken


def _new_objects(revisions: list[str], existing: Objects) -> Iterator[tuple[str, str, str]]:
    """Yield the revision that creates an object, with the object's name and definition."""
    seen = set(existing)
    for revision in revisions:
        for name, text in schema.recorded()[revision].items():
            if name not in seen:
                seen.add(name)
                yield revision, name, text


def _relation_names(name: str, text: str, present: Collection[str]) -> Iterator[str]:
    """Yield the names that an object occupies among tables, views, indexes and sequences."""
    kind, _, own_name = name.partition(" ")
    if kind in {"table", "index"}:
        yield own_name
    if kind == "constraint" and text.startswith(("PRIMARY KEY", "UNIQUE", "EXCLUDE")):
        yield own_name.partition(".")[2]
    if kind == "column" and text.endswith("IDENTITY"):
        yield f"{own_name.replace('.', '_')}_seq"
    if text.startswith("PARTITION BY"):
        first = f"{own_name}_{clock.now():%Y_%m}"  # past months get no partitions
        yield from (other for other in present if ownership.MONTH_SUFFIX.sub("", other) == own_name and other >= first)


def _is_recorded(name: str, text: str | None) -> bool:
    return text is not None and any(objects.get(name) == text for objects in schema.recorded().values())


def _is_left_over(execute: Execute, revision: str, name: str, relation: Relation) -> bool:
    table = schema.table_of(name, schema.recorded()[revision][name])
    if relation.table == table:  # an index, even an invalid one, or a partition
        return True
    return name == f"table {table}" and ownership.is_unchanged(execute, revision, str(table))


def _check_rights(execute: Execute, revisions: list[str], existing: Objects) -> Refusal | None:
    """Require only the rights for the objects that change, because others may have another owner."""
    changed: dict[str, str] = {}
    for revision in revisions:
        changed |= dict(schema.recorded()[revision].items() ^ existing.items())
    if not changed:
        return None
    if existing and (refusal := _check_owners(execute, changed, existing) or _check_version_table(execute, "UPDATE")):
        return refusal
    [(user, *rights)] = execute(_FIND_RIGHTS)
    missing = [right for right in rights if right]
    if not missing:
        return None
    grants = "; ".join(f"GRANT {right} TO {user}" for right in missing)
    return Refusal(
        f"the database user {user} lacks {' and '.join(missing)}",
        f"Migrate as the database's owner, or let that user run `{grants}`",
    )


def _check_owners(execute: Execute, changed: Objects, existing: Objects) -> Refusal | None:
    tables = {schema.table_of(name, text) for name, text in changed.items()} & {*schema.names(existing, "table")}
    owners = {}
    for name, relation in ownership.relations(execute).items():
        if relation.kind == "table" and tables & {name, relation.table} and not relation.may_alter:
            owners[name] = relation.owner
    for signature, owner, may_alter in execute(_LIST_FUNCTIONS):
        name = f"function {signature}"
        if name in changed and name in existing and not may_alter:
            owners[signature] = owner
    if not owners:
        return None
    return _refuse_user(execute, f"does not own {schema.shorten(sorted(owners))}", owners.values())


def _check_version_table(execute: Execute, privilege: str) -> Refusal | None:
    table = schema.version_table(execute)
    if table is None:
        return None
    [(is_granted,)] = execute(f"SELECT has_table_privilege('{table}', '{privilege}')")
    if is_granted:
        return None
    [(owner,)] = execute(_FIND_OWNER.format(table=table))
    return _refuse_user(execute, f"lacks {privilege} on {table}", [owner])


def _refuse_user(execute: Execute, lack: str, owners: Collection[str]) -> Refusal:
    [(user,)] = execute("SELECT quote_ident(current_user)")
    return Refusal(
        f"the database user {user} {lack}",
        f"Run `punctual migrate` as {' and '.join(sorted(set(owners)))}, or change the owner with ALTER … OWNER TO",
    )


_FIND_OWNER = "SELECT relowner::regrole::text FROM pg_class WHERE oid = '{table}'::regclass"

_LIST_TYPES = "SELECT typname FROM pg_type WHERE typnamespace = current_schema()::regnamespace AND typrelid = 0"

_LIST_FUNCTIONS = """
    SELECT proname || '(' || oidvectortypes(proargtypes) || ')', proowner::regrole::text, pg_has_role(proowner, 'USAGE')
    FROM pg_proc WHERE pronamespace = current_schema()::regnamespace
"""

_FIND_RIGHTS = """
    SELECT quote_ident(current_user),
        CASE WHEN NOT has_schema_privilege('public', 'CREATE') THEN 'CREATE ON SCHEMA public' END,
        CASE WHEN NOT has_language_privilege('plpgsql', 'USAGE') THEN 'USAGE ON LANGUAGE plpgsql' END,
        CASE WHEN NOT has_language_privilege('sql', 'USAGE') THEN 'USAGE ON LANGUAGE sql' END
"""
