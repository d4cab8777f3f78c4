"""Tells a file's format by its first bytes, and refuses by name those that are not read."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from peer.errors import UserError
from peer.wording import flag

_EXPORT, _UNPACK = "export the table as CSV", "unpack it, or use gzip"
_R = ("a data file of R", "save the table by write.csv")
_BINARY = {
    rb"BZh\d": ("compressed by bzip2", _UNPACK),
    rb"\xfd7zX": ("compressed by xz", _UNPACK),
    rb"\x28\xb5\x2f\xfd": ("compressed by zstd", _UNPACK),
    rb"\x04\x22\x4d\x18": ("compressed by LZ4", _UNPACK),
    rb"7z\xbc\xaf": ("a 7z archive", _UNPACK),
    rb"Rar!\x1a": ("a RAR archive", _UNPACK),
    rb".{257}ustar(\0|  \0)": ("a tar archive", "unpack it"),
    rb"\x89PNG|\xff\xd8\xff|GIF8[79]a|II\*\0|MM\0\*|RIFF....WEBP|BM....\0{4}|.{4}ftyp(hei|avif)": (
        "an image", "give a table"
    ),
    rb".{128}DICM.*\0": ("a DICOM image", "give a table"),
    rb"RIFF....(WAVE|AVI )|\0...ftyp|ID3[\x02-\x04]|OggS\0|fLaC\0": (
        "sound or video", "give a table"
    ),
    rb"%PDF-": ("a PDF document", _EXPORT),
    rb"SQLite format 3\0": ("an SQLite database", _EXPORT),
    rb"\0\x01\0\0Standard (Jet|ACE) DB": ("an Access database", _EXPORT),
    rb".{8}DUCK.\0": ("a DuckDB database", _EXPORT),
    rb"PGDMP\x01": ("a PostgreSQL dump", _EXPORT),
    rb"[\x03\x04\x30-\x32\x83\x8b\xf5].[\x01-\x0c][\x01-\x1f].{8}\0\0": ("a dBase table", _EXPORT),
    rb"RD[XAB][23]\n|[XB]\n[\0\x02\x03]\0\0|A\n[23]\n\d{6}\n\d{6}\n": _R,
    rb"MATLAB \d\.\d MAT-file": ("a MATLAB file", "save the table by writetable"),
    rb"\x89HDF\r\n": ("an HDF5 file", _EXPORT),
    rb"CDF[\x01\x02\x05]": ("a NetCDF file", _EXPORT),
    rb"\x80[\x02-\x05]|\([dl]p\d\n|c(copy_reg|pandas[\w.]+)\n": (
        "a pickle, which could run code", "save the table by to_parquet or to_csv"
    ),
    rb"\x93NUMPY": (
        "a NumPy array", "save x and y by numpy.savez, and give " + flag("data", "FILE.npz")
    ),
    rb"Obj\x01": ("an Avro file", _EXPORT),
    rb"ORC.*\0": ("an ORC file", _EXPORT),
    rb".{8}ENCRYPTEDSAV": ("an encrypted SPSS file", "save it without a password"),
    rb"\0{12}\xc2\xea\x81\x63": ("a SAS catalog", "name the .sas7bdat file beside it"),
    rb"\*\*COMPRESSED\*\*": ("a SAS CPORT file", "export the table as .xpt or CSV"),
}  # fmt: skip
"""How files begin that are not read, what they are, and what to do."""
_CONTAINED = {
    b"word/document.xml": "a Word document",
    "WordDocument".encode("utf-16-le"): "a Word document",
    b"ppt/presentation.xml": "a PowerPoint presentation",
    b"mimetypeapplication/vnd.oasis.opendocument.text": "an OpenDocument text",
    b"Index/Document.iwa": "a document of Apple's Numbers or Pages",
    b"xl/workbook.bin": "a binary workbook (xlsb)",
    b".npyPK": "an npz file of NumPy arrays",
}
"""Names of parts, in the two kinds of container that workbooks also use."""
_TEXT = {
    rb"(?i)\s*<(!doctype|html|\?xml|table)\b|\s*<\w[^<>]*>\s*<\w": ("HTML or XML", _EXPORT),
    rb'\s*(\[\s*)?\{\s*"[^"]*"\s*:|\s*\[\s*\[': (
        "JSON, but not JSON lines", "write one object in each line, or save the table as CSV"
    ),
    rb"\{\\rtf": ("an RTF document", _EXPORT),
    rb"[-\s]*(MySQL|MariaDB|PostgreSQL database) dump|PRAGMA \w+=|BEGIN TRANSACTION;|CREATE TABLE ":
        ("an SQL script", _EXPORT),
}  # fmt: skip


def refuse_binary(start: bytes, path: Path) -> None:
    """Raise UserError if a file's first bytes, after gzip, are those of another format."""
    # R also compresses by bzip2 and xz.
    is_r = path.suffix.lower() in (".rds", ".rda", ".rdata")
    _refuse({rb"BZh|\xfd7zX": _R} | _BINARY if is_r else _BINARY, start, path)


def refuse_container(data: bytes, path: Path) -> None:
    """Raise UserError for a zip or OLE file of a known format that is no workbook."""
    if b"xl/workbook.xml" not in data and "Workbook".encode("utf-16-le") not in data:
        for kind in (kind for part, kind in _CONTAINED.items() if part in data):
            raise _refusal(path, kind, _EXPORT)


def refuse_text(start: bytes, path: Path) -> None:
    """Raise UserError if the beginning of a text, in UTF-8, is that of another format."""
    _refuse(_TEXT, start, path)


def _refuse(kinds: Mapping[bytes, tuple[str, str]], data: bytes, path: Path) -> None:
    for signature, (kind, hint) in kinds.items():
        if re.match(signature, data, re.DOTALL):
            raise _refusal(path, kind, hint)


def _refusal(path: Path, kind: str, hint: str) -> UserError:
    return UserError(
        f"cannot read {str(path)!r} as a table: it is {kind}", hint, option="data", value=str(path)
    )
