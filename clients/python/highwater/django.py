"""A Django model field that takes its values from a Highwater sequence.

    class Photo(models.Model):
        id = IdField("photos", primary_key=True)

The field takes an id only when it inserts a row. Building an instance, rendering a form and changing the schema
therefore need no cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from os import PathLike
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DatabaseError, IntegrityError, connections, models, router, transaction
from django.db.models.signals import class_prepared, pre_save
from django.dispatch import receiver
from django.utils.asyncio import async_unsafe
from django.utils.hashable import make_hashable

from . import Client
from ._constants import NAME
from ._first_use import take_id

__all__ = ["IdField", "get_client"]

if TYPE_CHECKING:
    _BigIntegerField = models.BigIntegerField[Any, int]
else:
    _BigIntegerField = models.BigIntegerField  # generic only in the type stubs

# The keys of the HIGHWATER setting. Each key but CLIENT is an argument of `Client`.
_TYPES: dict[str, tuple[tuple[type, ...], str]] = {
    "NODES": ((str, list, tuple), "a list of URLs"),
    "DEADLINE": ((int, float), "a number of seconds"),
    "TOKEN": ((str,), "a string"),
    "TOKEN_FILE": ((str, PathLike), "a path"),
    "CA_FILE": ((str, PathLike), "a path"),
    "CLUSTER_ID": ((str,), "a string"),
    "RANGE_MIN": ((int,), "an integer"),
    "RANGE_MAX": ((int,), "an integer"),
    "MAX_AGE": ((int, float), "a number of seconds"),
    "RESERVE": ((int, float), "a number of seconds"),
    "CLIENT": ((Client,), "a highwater.Client"),
}
# Holds at most one client. `setdefault` needs no lock, which a fork could copy while it is held.
_shared: dict[str, Client] = {}
# The attribute of an instance's `_state` that names the database of its current save.
_DATABASE = "highwater-database"


def get_client() -> Client:
    """Returns the client that all fields use. The first call builds it from the `HIGHWATER` setting."""
    return _shared.get("client") or _shared.setdefault("client", _build_client(_read_setting()))


def _read_setting() -> dict[str, Any]:
    """Returns the entries of the setting that are not None, after checking their names and types."""
    setting = getattr(settings, "HIGHWATER", {})
    if not isinstance(setting, Mapping):
        raise ImproperlyConfigured(f"settings.HIGHWATER must be a dict, not {type(setting).__name__}")
    for key, value in setting.items():
        if key not in _TYPES:
            raise ImproperlyConfigured(f"settings.HIGHWATER has the unknown key {key!r}: use {', '.join(_TYPES)}")
        types, expected = _TYPES[key]
        if value is not None and not isinstance(value, types):
            raise ImproperlyConfigured(f"settings.HIGHWATER[{key!r}] must be {expected}, not {type(value).__name__}")
    entries = {key: value for key, value in setting.items() if value is not None}
    if not all(isinstance(node, str) for node in entries.get("NODES", ())):
        raise ImproperlyConfigured("settings.HIGHWATER['NODES'] must be a list of URLs, each a string")
    if "CLIENT" in entries and len(entries) > 1:
        raise ImproperlyConfigured("settings.HIGHWATER has CLIENT and other keys: pass the others to that client")
    return entries


def _build_client(entries: dict[str, Any]) -> Client:
    try:
        return entries.get("CLIENT") or Client(**{key.lower(): value for key, value in entries.items()})
    except (TypeError, ValueError, OSError) as error:
        raise ImproperlyConfigured(f"settings.HIGHWATER or a HIGHWATER_* variable is invalid: {error}") from error


@receiver(setting_changed)
def _forget_client(setting: str, **_: Any) -> None:
    if setting == "HIGHWATER":
        _shared.clear()


@checks.register("highwater")
def _check_setting(**_: Any) -> list[checks.CheckMessage]:
    try:
        entries = _read_setting()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="highwater.E001")]
    try:
        _build_client(entries)  # opens no connection
    except ImproperlyConfigured as error:
        # Only a warning, because `migrate` may run where the token file and the variables do not exist.
        return [checks.Warning(str(error), id="highwater.W001")]
    return []


def _no_id() -> None:
    """Serves as a default that takes no id.

    Without a default, Django would try an UPDATE before it inserts a new instance, and `makemigrations` would ask for
    one value for all existing rows. With a real id as the default, a migration would copy that id to all those rows.
    """


class IdField(_BigIntegerField):
    """A `bigint` column that gets the next id of `sequence` when its row is inserted without a value.

    The field must be unique or part of a unique key. Like an `AutoField`, it is None until the instance is saved.
    """

    description = "Id from a Highwater sequence"
    non_db_attrs = (*models.BigIntegerField.non_db_attrs, "sequence")
    # Whether this field was copied from another table's model, as django-simple-history does for its history models.
    _is_copy = False

    def __init__(self, sequence: str, **options: Any) -> None:
        if not isinstance(sequence, str) or not NAME.fullmatch(sequence):
            rule = "use 1 to 128 letters, digits or ._:- and start with a letter or digit"
            raise ValueError(f"{sequence!r} is not a valid sequence name: {rule}")
        for option in ("default", "db_default", "blank"):
            if option in options:
                raise TypeError(f"IdField does not accept {option}, because it fills an empty value from its sequence")
        self.sequence = sequence
        options.setdefault("editable", False)
        if not options.get("null"):
            options["default"] = _no_id
        super().__init__(blank=True, **options)

    def deconstruct(self) -> tuple[str, str, list[Any], dict[str, Any]]:
        name, path, _, options = super().deconstruct()
        for option in ("default", "blank", "editable"):
            options.pop(option, None)
        if self.editable:
            options["editable"] = True
        return name, path, [], {"sequence": self.sequence, **options}

    def contribute_to_class(self, cls: type[models.Model], name: str, private_only: bool = False) -> None:
        if hasattr(self, "model") and not self.model._meta.abstract:
            self._is_copy = True
        super().contribute_to_class(cls, name, private_only)
        pre_save.connect(_prepare_save, cls)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        messages = super().check(**kwargs)
        if not (self.unique or self._is_copy or any(self.name in key for key in self._unique_keys())):
            # Without the constraint, MySQL would also fill a new NOT NULL column with 0 in every row.
            text = "IdField must set primary_key=True or unique=True, or be part of a composite key or constraint."
            messages.append(checks.Error(text, obj=self, id="highwater.E002"))
        return messages

    def _unique_keys(self) -> list[tuple[str, ...]]:
        """Returns the field names of the model's composite primary key and of each unique constraint."""
        meta = self.model._meta
        constraints = (one.fields for one in meta.constraints if isinstance(one, models.UniqueConstraint))
        return [tuple(key) for key in (getattr(meta.pk, "field_names", ()), *meta.unique_together, *constraints)]

    def get_pk_value_on_save(self, instance: models.Model) -> int:
        # A loaded instance whose key was set to None is a new row too, so it must not be saved with an UPDATE.
        instance._state.adding = True
        return self._next_id(instance)

    def pre_save(self, model_instance: models.Model, add: bool) -> Any:
        records_null = self._is_copy and self.null and not self.unique
        if add and getattr(model_instance, self.attname) is None and not records_null:
            setattr(model_instance, self.attname, self._next_id(model_instance))
        return super().pre_save(model_instance, add)

    def get_placeholder(self, value: Any, compiler: Any, connection: Any) -> str:
        """Schedules `_correct_ids` after an INSERT that tolerates conflicts. No other field method sees the query."""
        query = getattr(compiler, "query", None)
        if query is not None and getattr(query, "on_conflict", None) and value == getattr(query.objs[0], self.attname):

            def run_once(execute: Callable[..., Any], *arguments: Any) -> Any:
                connection.execute_wrappers.remove(run_once)
                result = execute(*arguments)
                self._correct_ids(query, connection)
                return result

            connection.execute_wrappers.insert(0, run_once)  # an enclosing `execute_wrapper` pops the last one
        return "%s"

    def get_placeholder_sql(self, value: Any, compiler: Any, connection: Any) -> Any:
        """Replaces `get_placeholder` since Django 6.1."""
        placeholder = self.get_placeholder(value, compiler, connection)
        return compiler.compile(value) if hasattr(value, "as_sql") else (placeholder, [value])

    def _correct_ids(self, query: Any, connection: Any) -> None:
        """Replaces each generated id that `query` did not store with the id of the row that it updated, or None."""
        ids = ((getattr(one, self.attname), one) for one in query.objs)
        unstored = {id: one for id, one in ids if id is not None and id == vars(one._state).get(self._marker)}
        rows: models.QuerySet[Any] = models.QuerySet(self.model, using=connection.alias).order_by()
        key = [field.attname for field in query.unique_fields]
        updated = {}
        try:
            with _savepoint(connection):
                for id in rows.filter(**{f"{self.name}__in": list(unstored)}).values_list(self.name, flat=True):
                    unstored.pop(id, None)
                if key and unstored:
                    matches = {f"{name}__in": [getattr(one, name) for one in unstored.values()] for name in key}
                    found = rows.filter(**matches).values_list(self.name, *key)
                    updated = {make_hashable(values): id for id, *values in found}
        except DatabaseError as error:
            if not _denies_access(error):
                raise
            return  # the role may insert but not read
        for one in unstored.values():
            setattr(one, self.attname, updated.get(make_hashable([getattr(one, name) for name in key])))

    @property
    def _marker(self) -> str:
        """The attribute of an instance's `_state` that distinguishes a generated id from an assigned one."""
        return f"highwater_{self.attname}"

    @async_unsafe("You cannot save a model from an async context: use asave(), acreate() or sync_to_async.")
    def _next_id(self, instance: models.Model) -> int:
        handle = get_client().sequence(self.sequence)
        value = take_id(
            handle,
            handle.next_id,
            show=lambda client, deadline: client.show(self.sequence, deadline),
            read_highest=lambda limit: (self.model._meta.db_table, self._read_highest(instance, limit)),
        )
        setattr(instance._state, self._marker, value)
        return value

    def _read_highest(self, instance: models.Model, limit: int) -> object:
        """Returns the highest id up to `limit` in the instance's database, or None if that is unknown."""
        try:
            # `bulk_create` does not pass its database to a field, so the check reads the one that the router chooses.
            alias = vars(instance._state).get(_DATABASE) or router.db_for_write(self.model, instance=instance)
            with _savepoint(connections[alias]):
                rows: models.QuerySet[Any] = models.QuerySet(self.model, using=alias)
                return rows.filter(**{f"{self.name}__lte": limit}).aggregate(highest=models.Max(self.name))["highest"]
        except Exception:
            # The role may insert but not read. A router or a test case may also reject a database with any error.
            return None


def _savepoint(connection: Any) -> AbstractContextManager[None]:
    """Keeps a failed query from aborting the transaction in PostgreSQL. SQLite allows no savepoint during an INSERT."""
    return transaction.atomic(connection.alias) if connection.vendor == "postgresql" else nullcontext()


def _denies_access(error: DatabaseError) -> bool:
    """Recognizes a missing privilege in the errors of psycopg, psycopg2 and the MySQL drivers."""
    state = getattr(error.__cause__, "sqlstate", None) or getattr(error.__cause__, "pgcode", None)
    return state == "42501" or error.args[:1] in ((1142,), (1143,))


@receiver(class_prepared)
def _connect_subclass(sender: type[models.Model], **_: Any) -> None:
    """Covers proxies and child models, which inherit a field without its `contribute_to_class`."""
    if any(isinstance(field, IdField) for field in sender._meta.fields):
        pre_save.connect(_prepare_save, sender)


def _prepare_save(instance: models.Model, raw: bool, using: str, update_fields: object, **_: Any) -> None:
    vars(instance._state)[_DATABASE] = using
    if update_fields:
        _keep_update(instance)
    if raw:
        _fill_fixture(instance, using)


def _keep_update(instance: models.Model) -> None:
    """Makes a save with `update_fields` an UPDATE. Django would insert a new instance whose key has a default."""
    meta = instance._meta
    if any(isinstance(field, IdField) and field.primary_key for field in meta.concrete_fields):
        if instance.pk is None:
            raise ValueError(f"cannot save {meta.label} with update_fields, because the object has no primary key")
        instance._state.adding = False


def _fill_fixture(instance: models.Model, using: str) -> None:
    """Assigns the ids that a fixture omits. Django loads it with raw saves, which skip `Field.pre_save` and always
    try an UPDATE first."""
    model = instance._meta.concrete_model or type(instance)
    for field in model._meta.local_concrete_fields:
        if isinstance(field, IdField) and not field.null and getattr(instance, field.attname) is None:
            value = field.pre_save(instance, add=True)
            if field.primary_key and model._base_manager.using(using).filter(pk=value).exists():
                fix = f"advance the sequence {field.sequence} above the stored ids, and restart the workers"
                raise IntegrityError(f"the new id {value} already exists in {model._meta.db_table}: {fix}")
