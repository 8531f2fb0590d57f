"""The generator of encoders and decoders: it turns one version of a schema into Python source, compiled on first use.

Straight-line code for one version takes half the time of interpreting the schema. That matters for responses about
thousands of partitions.

A decoder reads ``count`` consecutive structures, and returns them with the position after them. On truncated input it
raises IndexError or struct.error, or returns a position past the end. :mod:`messages` turns both into a
RemoteProtocolError. ``room`` holds the number of array items and structures that the message may still have, so that a
small frame cannot exhaust the memory.
"""

from collections.abc import Callable, Iterable
from struct import Struct, pack, unpack_from
from typing import Any, Final

from quorate.errors import LocalProtocolError, RemoteProtocolError
from quorate.servers.kafka.protocol.schema import Field, Schema
from quorate.servers.kafka.protocol.varints import STRING_MAX, pack_uvarint, read_uvarint

Decoder = Callable[[bytes, int, int, list[int]], tuple[list[dict[str, Any]], int]]
Encoder = Callable[[bytearray, Iterable[dict[str, Any]]], None]

_FIXED: Final = {
    "i8": "b",
    "i16": "h",
    "u16": "H",
    "i32": "i",
    "u32": "I",
    "i64": "q",
    "f64": "d",
    "bool": "?",
    "uuid": "16s",
}
_NULL_STRUCTURE: Final = (255, 0)
"""The marker byte of a null structure, in a normal and in a tagged field. A non-null structure has the marker 1."""
_NULL_READ: Final = ("> 127", "== 0")
_I16: Final = Struct(">h")
_I32: Final = Struct(">i")


class EncodedArray:
    """An array of structures that is already encoded. A message can have it in place of the list."""

    def __init__(self, count: int, data: bytes) -> None:
        self.count = count
        self.data = data

    def __len__(self) -> int:
        return self.count


def _refuse(what: str) -> None:
    raise RemoteProtocolError(what)


def _refuse_local(what: str) -> None:
    raise LocalProtocolError(what)


def _check(message: dict[str, Any], name: str, version: int, known: frozenset[str], absent: dict[str, Any]) -> None:
    """Raise LocalProtocolError if ``message`` has an unknown field, or a non-default one that this version lacks."""
    for field in message.keys() - known:
        if field not in absent:
            raise LocalProtocolError(f"{name} has no field {field}")
        if message[field] != absent[field]:
            raise LocalProtocolError(f"{name} version {version} cannot carry {field}")


class _Source:
    """Generated source lines, and the global values that they refer to."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.depth = 0
        self.values: dict[str, Any] = {
            "i16": lambda data, at, unpack=_I16.unpack_from: unpack(data, at)[0],
            "i32": lambda data, at, unpack=_I32.unpack_from: unpack(data, at)[0],
            "pack": pack,
            "unpack_from": unpack_from,
            "pack_i16": _I16.pack,
            "pack_i32": _I32.pack,
            "read_uvarint": read_uvarint,
            "pack_uvarint": pack_uvarint,
            "refuse": _refuse,
            "refuse_local": _refuse_local,
            "check": _check,
            "EncodedArray": EncodedArray,
        }

    def add(self, *lines: str) -> None:
        self.lines += [f"{'    ' * self.depth}{line}" for line in lines]

    def value(self, value: Any) -> str:
        name = f"V{len(self.values)}"
        self.values[name] = value
        return name

    def function(self, head: str) -> _Source:
        """Start a new function that shares these global values."""
        inner = _Source()
        inner.values = self.values
        inner.add(head)
        inner.depth = 1
        return inner

    def build(self, name: str, file: str) -> Any:
        exec(compile("\n".join(self.lines), file, "exec"), self.values)
        return self.values[name]


class _Compiler:
    def __init__(self, schema: Schema, version: int) -> None:
        self.schema = schema
        self.version = version
        self.flexible = version >= schema.flexible
        self.source = _Source()
        self.functions = 0

    def present(self, fields: list[Field]) -> tuple[list[Field], list[Field]]:
        """Return the untagged and the tagged fields of this version."""
        here = [field for field in fields if field.within(self.version)]
        return [field for field in here if field.tag < 0], [field for field in here if field.tag >= 0]

    def name(self, kind: str) -> str:
        self.functions += 1
        return f"{kind}{self.functions}"

    def finish(self, name: str) -> Any:
        return self.source.build(name, f"<{self.schema.name} version {self.version}>")

    # ---- decoding

    def decoder(self, fields: list[Field]) -> str:
        name = self.name("decode")
        out = self.source.function(f"def {name}(data, at, count, room):")
        plain, tagged = self.present(fields)
        out.add("items = []", "for _ in range(count):")
        out.depth += 1
        run: list[Field] = []
        for field in plain:
            if not field.array and field.type in _FIXED:
                run.append(field)
                continue
            self.read_run(out, run)
            self.read(out, field)
        self.read_run(out, run)
        if self.flexible:
            self.read_tags(out, tagged)
        here = {field.name for field in plain + tagged}
        pairs = (f"{f.name!r}: {f'f_{f.name}' if f.name in here else f.default_code()}" for f in fields)
        out.add(f"items.append({{{', '.join(pairs)}}})")
        out.depth -= 1
        out.add("return items, at")
        self.source.lines += out.lines
        return name

    def read_run(self, out: _Source, run: list[Field]) -> None:
        """Read adjacent fixed-size fields with one call."""
        if run:
            struct = Struct(">" + "".join(_FIXED[field.type] for field in run))
            names = "".join(f"f_{field.name}, " for field in run)
            out.add(f"{names} = {out.value(struct.unpack_from)}(data, at)", f"at += {struct.size}")
            run.clear()

    def read_size(self, out: _Source, short: bool = False) -> None:
        """Read a length or count into ``n``. It is negative for null."""
        if self.flexible:
            out.add(
                "n = data[at] - 1", "at += 1", "if n > 126:", "    n, at = read_uvarint(data, at - 1)", "    n -= 1"
            )
        elif short:
            out.add("n = i16(data, at)", "at += 2")
        else:
            out.add("n = i32(data, at)", "at += 4")

    def limit_string(self, out: _Source, field: Field) -> None:
        """Limit the length of a string. This applies only to requests, because stored records must stay readable."""
        if field.type == "string" and self.flexible and self.schema.name.endswith("Request"):
            why = f"{self.schema.name} has {{n}} bytes in {field.name}, expected at most {STRING_MAX}"
            out.add(f"if n > {STRING_MAX}:", f"    refuse(f'{why}')")

    def read(self, out: _Source, field: Field) -> None:
        name = f"f_{field.name}"
        nullable = self.version >= field.null_from
        if field.type == "{}" and not field.array:
            decoder = self.decoder(field.fields)
            if nullable:
                out.add("at += 1", f"if data[at - 1] {_NULL_READ[field.tag >= 0]}:", f"    {name} = None", "else:")
                out.depth += 1
            out.add(f"({name},), at = {decoder}(data, at, 1, room)")
            out.depth -= nullable
            return
        self.read_size(out, field.type == "string" and not field.array)
        out.add("if n < 0:")
        out.add(f"    {name} = None" if nullable else f"    refuse('{self.schema.name} has no {field.name}')", "else:")
        out.depth += 1
        if field.array:
            out.add("room[0] -= n", "if room[0] < 0 or n > len(data) - at:")
            out.add(f"    refuse(f'{self.schema.name} claims {{n}} {field.name}')")
            self.read_items(out, field, name)
        else:
            self.limit_string(out, field)
            decode = ".decode()" if field.type == "string" else ""
            out.add(f"{name} = data[at:at + n]{decode}", "at += n")
        out.depth -= 1

    def read_items(self, out: _Source, field: Field, name: str) -> None:
        if field.type == "{}":
            out.add(f"{name}, at = {self.decoder(field.fields)}(data, at, n, room)")
        elif field.type in _FIXED:
            size = Struct(">" + _FIXED[field.type]).size
            if field.type == "uuid":
                out.add(f"{name} = [data[i:i + 16] for i in range(at, at + n * 16, 16)]")
            else:
                out.add(f"{name} = list(unpack_from(f'>{{n}}{_FIXED[field.type]}', data, at))")
            out.add(f"at += n * {size}")
        else:
            out.add(f"{name} = []", "for _ in range(n):")
            out.depth += 1
            self.read_size(out, field.type == "string")
            out.add("if n < 0:", f"    refuse('{self.schema.name} has null in {field.name}')")
            self.limit_string(out, field)
            decode = ".decode()" if field.type == "string" else ""
            out.add(f"{name}.append(data[at:at + n]{decode})", "at += n")
            out.depth -= 1

    def read_tags(self, out: _Source, tagged: list[Field]) -> None:
        for field in tagged:
            out.add(f"f_{field.name} = {field.default_code()}")
        out.add("n = data[at]", "at += 1", "if n:")
        out.depth += 1
        out.add("tags, at = read_uvarint(data, at - 1)", "room[0] -= tags")
        out.add(
            "if room[0] < 0 or tags > len(data) - at:", "    refuse(f'{tags} tagged fields')", "for _ in range(tags):"
        )
        out.depth += 1
        out.add("tag, at = read_uvarint(data, at)", "n, at = read_uvarint(data, at)", "stop = at + n")
        for number, field in enumerate(tagged):
            out.add(f"{'elif' if number else 'if'} tag == {field.tag}:")
            out.depth += 1
            if not field.array and field.type in _FIXED:
                self.read_run(out, [field])
            else:
                self.read(out, field)
            out.depth -= 1
        out.add("at = stop")
        out.depth -= 2

    # ---- encoding

    def encoder(self, fields: list[Field]) -> str:
        name = self.name("encode")
        out = self.source.function(f"def {name}(out, items):")
        plain, tagged = self.present(fields)
        here = {field.name for field in plain + tagged}
        lenient = self.schema.name.endswith("Response")
        known = here | {field.name for field in fields if field.ignorable or lenient}
        absent = {field.name: field.default for field in fields if field.name not in known}
        names = out.value(frozenset(known))
        out.add("for item in items:")
        out.depth += 1
        out.add(f"if not item.keys() <= {names}:")
        out.add(f"    check(item, {self.schema.name!r}, {self.version}, {names}, {out.value(absent)})")
        out.add("get = item.get")
        run: list[Field] = []
        for field in plain:
            if not field.array and field.type in _FIXED:
                run.append(field)
                continue
            self.write_run(out, run)
            self.write(out, field)
        self.write_run(out, run)
        if self.flexible:
            self.write_tags(out, tagged)
        self.source.lines += out.lines
        return name

    def write_run(self, out: _Source, run: list[Field]) -> None:
        if run:
            struct = Struct(">" + "".join(_FIXED[field.type] for field in run))
            values = ", ".join(f"get({field.name!r}, {field.default_code()})" for field in run)
            out.add(f"out += {out.value(struct.pack)}({values})")
            run.clear()

    def write_size(self, out: _Source, size: str, short: bool = False) -> None:
        if self.flexible:
            out.add(f"n = {size} + 1", "if n < 128:", "    out.append(n)", "else:", "    out += pack_uvarint(n)")
        else:
            out.add(f"out += {'pack_i16' if short else 'pack_i32'}({size})")

    def write(self, out: _Source, field: Field) -> None:
        out.add(f"v = get({field.name!r}, {field.default_code()})")
        short = field.type == "string" and not field.array
        out.add("if v is None:")
        if self.version < field.null_from:
            out.add(f"    refuse_local('{self.schema.name} needs {field.name}')")
        elif field.type == "{}" and not field.array:
            out.add(f"    out.append({_NULL_STRUCTURE[field.tag >= 0]})")
        else:
            out.add("    out.append(0)" if self.flexible else f"    out += {'pack_i16' if short else 'pack_i32'}(-1)")
        out.add("else:")
        out.depth += 1
        self.write_value(out, field)
        out.depth -= 1

    def write_value(self, out: _Source, field: Field) -> None:
        """Write the variable ``v``, which is not None."""
        if field.type == "{}" and not field.array:
            if self.version >= field.null_from:
                out.add("out.append(1)")
            out.add(f"{self.encoder(field.fields)}(out, (v,))")
        elif not field.array:
            if field.type == "string":
                out.add("v = v.encode()")
            self.write_size(out, "len(v)", field.type == "string")
            out.add("out += v")
        elif field.type == "{}":
            self.write_size(out, "len(v)")
            out.add("if type(v) is EncodedArray:", "    out += v.data")
            out.add("else:", f"    {self.encoder(field.fields)}(out, v)")
        else:
            self.write_size(out, "len(v)")
            if field.type in _FIXED and field.type != "uuid":
                out.add(f"out += pack(f'>{{len(v)}}{_FIXED[field.type]}', *v)")
                return
            out.add("for v in v:")
            out.depth += 1
            if field.type == "uuid":
                out.add(f"out += {out.value(Struct('>16s').pack)}(v)")
                out.depth -= 1
                return
            if field.type == "string":
                out.add("v = v.encode()")
            self.write_size(out, "len(v)", field.type == "string")
            out.add("out += v")
            out.depth -= 1

    def write_tags(self, out: _Source, tagged: list[Field]) -> None:
        """Write the tagged fields, omitting those that have their default value."""
        if not tagged:
            out.add("out.append(0)")
            return
        out.add("outer, tags = out, []")
        for field in sorted(tagged, key=lambda field: field.tag):
            out.add(f"v = get({field.name!r}, {field.default_code()})", f"if v != {field.default_code()}:")
            out.depth += 1
            out.add("out = bytearray()")
            if not field.array and field.type in _FIXED:
                out.add(f"out += {out.value(Struct('>' + _FIXED[field.type]).pack)}(v)")
            else:
                self.write(out, field)
            out.add(f"tags.append(({field.tag}, out))")
            out.depth -= 1
        out.add("out = outer", "out.append(len(tags))", "for tag, value in tags:")
        out.add("    out += pack_uvarint(tag)", "    out += pack_uvarint(len(value))", "    out += value")


def compile_decoder(schema: Schema, version: int) -> Decoder:
    compiler = _Compiler(schema, version)
    decoder: Decoder = compiler.finish(compiler.decoder(schema.fields))
    return decoder


def compile_encoder(schema: Schema, version: int, path: tuple[str, ...] = ()) -> Encoder:
    """Return the encoder of the message, or of the nested structure that the field names in ``path`` lead to."""
    fields = schema.fields
    for name in path:
        (fields,) = (field.fields for field in fields if field.name == name)
    compiler = _Compiler(schema, version)
    encoder: Encoder = compiler.finish(compiler.encoder(fields))
    return encoder
