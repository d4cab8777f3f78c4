"""Images in folders: a folder a class. One reader serves training and prediction.

An image is turned upright as its EXIF orientation says, laid on white where it is transparent, and
brought to one size and one colour mode. Hidden files and folders are skipped.
"""

from __future__ import annotations

import hashlib
import logging
import os
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageOps, UnidentifiedImageError

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.progress import counted, mapped
from peer.data.dataset.classes import numbered
from peer.data.dataset.dataset import Samples, SampleSites
from peer.data.dataset.lazy_rows import Array, Indices, RowSource, lazy, turned
from peer.data.dataset.schema import Schema
from peer.data.encoding.cells import canonical
from peer.data.sources.spec import Request
from peer.data.sources.tabular import Tabular
from peer.errors import UserError
from peer.wording import option

log = logging.getLogger(__name__)

SUFFIXES = frozenset(
    (".png", ".jpg", ".jpeg", ".jfif", ".bmp", ".gif", ".webp", ".tif", ".tiff", ".pgm", ".ppm")
)
_FORMATS = ("PNG", "JPEG", "BMP", "GIF", "WEBP", "TIFF", "PPM")
"""Pillow's decoders that may see a file: others start programs, or are seldom looked after."""

MAX_PIXELS = 1 << 26
"""Pixels of one image at most, checked before it is decoded."""

_MEND = "remove it, or save it again"
_LISTED = 50
"""Damaged images that a warning names."""

SCALE = 1 / 255
BANDS = {"grey": 1, "rgb": 3}
_GREY = ("1", "L", "LA", "La", "I;16", "I;16B", "I;16L", "I;16N", "I")
_DEEP = ("I;16", "I;16B", "I;16L", "I;16N", "I")
"""Pillow's modes of more than 8 bits a pixel; `I` is what it makes of some with 16."""

Size = tuple[int, int]
"""(width, height) in pixels."""


class Form(NamedTuple):
    """What all images are brought to."""

    size: Size
    colour: str


class _Header(NamedTuple):
    """What is known of an image before its pixels are read: its size when it is upright."""

    size: Size
    colour: str
    deep: bool


class ImageFiles(RowSource):
    """The pixels of image files, from 0 to 255: bytes, or float32 if any image is `deep`."""

    costly = True

    def __init__(self, paths: list[Path], form: Form, *, deep: bool) -> None:
        self._paths, self._form, self._deep = paths, form, deep
        self.shape = (BANDS[form.colour], *form.size[::-1])
        self.dtype = np.dtype(np.float32 if deep else np.uint8)

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:  # noqa: ARG002
        """See `RowSource`."""

        def read(row: int) -> Array:
            return turned(_pixels(self._paths[row], self._form, deep=self._deep), turns)

        return mapped(read, rows.tolist(), "reading images")


def read_images(request: Request) -> Samples:
    """Read FOLDER/<class>/<image>, or FOLDER/train/<class> and FOLDER/test/<class>.

    [choice] Without `size` all have the first image's size, and without `colour` all are rgb where
    any is: nothing that an image shows is lost. No pixel is decoded yet. Several folders are sites.
    Raises UserError.
    """
    if len(request.parts) > 1 and not Path(request.argument).is_dir():
        folders = [Path(part).absolute() for part in request.parts]
        common = os.path.commonpath([folder.parent for folder in folders])
        sites = {folder.relative_to(common).as_posix(): (folder,) for folder in folders}
        return read_image_sites(sites, request)
    return _samples([_listing([Path(request.argument)])], request)


def read_image_sites(sites: Mapping[str, tuple[Path, ...]], request: Request) -> Samples:
    """Read a folder of each site as `read_images` does, or its two folders for training and for
    testing. A site may lack some classes. Raises UserError."""
    # A device reads its own folders again when they change.
    scans = request.sources.scans if request.dealt else {}
    for folders in sites.values():
        if ("images", folders) not in scans:
            scans["images", folders] = _listing(folders)
    listings = [scans["images", folders] for folders in sites.values()]
    tested = {bool(own.test): printable(name) for name, own in zip(sites, listings, strict=True)}
    _check_all_tested(tested)
    numbers = np.arange(len(sites))
    owners = [numbers.repeat([len(own.train) for own in listings])]
    if True in tested:
        owners.append(numbers.repeat([len(own.test) for own in listings]))
    names = sorted({name for own in listings for name in own.classes})
    has_gaps = all(map(str.isdecimal, names)) and {*map(int, names)} != {*range(len(names))}
    if has_gaps and len(sites) > 1 and request.classes.count is None:
        # All sites are here, so folders such as 1, 2 and 10 are three classes, and not eleven.
        request = replace(request, classes=replace(request.classes, names=tuple(names)))
    return _samples(listings, request)._replace(sites=SampleSites(tuple(sites), *owners))


class _Listing(NamedTuple):
    """A site's classes, and the headers of its training and test images by path."""

    classes: list[str]
    train: dict[Path, _Header]
    test: dict[Path, _Header]


def _listing(folders: Sequence[Path]) -> _Listing:
    found = [_files(folder) for folder in folders]
    parts = [part for _, files in found for part in files]
    if len(parts) > 2:
        raise UserError(
            f"{folders[0]} or {folders[1]} has the folders train and test already",
            "give that folder alone",
        )
    train, *test = (
        {path: _header(path) for path in counted(part, len(part), "looking at images")}
        for part in parts
    )
    classes = [name for names, _ in found for name in names]
    return _Listing(classes, train, test[0] if test else {})


def _check_all_tested(tested: Mapping[bool, str]) -> None:
    """Raise UserError if there is both a site with test images and one without."""
    if len(tested) > 1:
        raise UserError(
            f"{tested[True]} has a folder of test images, and {tested[False]} has none",
            "give all sites the folders train and test, or none",
        )


def _samples(sites: Sequence[_Listing], request: Request) -> Samples:
    parts = [*(site.train for site in sites), *(site.test for site in sites)]
    paths = [path for part in parts for path in part]
    _check_empty({name for site in sites for name in site.classes}, [paths], request)
    headers = [header for part in parts for header in part.values()]
    form = _form(headers, request)
    y, class_names = numbered(
        [path.parent.name for path in paths], lambda i: str(paths[i].parent), request.classes
    )
    x = lazy(ImageFiles(paths, form, deep=any(header.deep for header in headers)), len(paths))
    count = sum(len(site.train) for site in sites)
    return Samples(
        (x[:count], y[:count]),
        (x[count:], y[count:]) if len(paths) > count else None,
        class_names,
        SCALE,
        colour=form.colour,
    )


def list_images(request: Request) -> Tabular:
    """List the images in each folder of the spec, which is laid out as in `read_images`.

    Raises UserError.
    """
    if own := [key for key in ("size", "colour") if key in request.options]:
        raise UserError(
            f"a pretrained model prepares images itself, so {own[0]}= has no effect",
            "leave it out; the plan's pretrained.image_size sets another size",
        )
    if not request.labelled:
        raise UserError(f"{request.text}: a language model takes text, not images")
    listed = []
    tested = {}
    for folder in [request.argument] if Path(request.argument).is_dir() else request.parts:
        train, *others = _files(Path(folder))[1]
        test = others[0] if others else []
        tested[bool(test)] = folder
        listed.append((folder, train, test))
    _check_all_tested(tested)
    return Tabular("images", listed)


def picture_keys(paths: list[str]) -> npt.NDArray[np.uint64]:
    """Return a key [m] of each image that its copies share. Raises UserError.

    [choice] That of its pixels, whatever the format; of a large image that of its file, which is
    far quicker.
    """

    def key(path: Path) -> bytes:
        with opened(path) as image:
            is_large = image.width * image.height > 1 << 20
            data = path.read_bytes() if is_large else as_shown(image, path).convert("RGB").tobytes()
        return hashlib.blake2b(data, digest_size=8).digest()

    keys = mapped(key, [*map(Path, paths)], "comparing images")
    return np.frombuffer(b"".join(keys), dtype="<u8").astype(np.uint64)


def _files(folder: Path) -> tuple[list[str], list[list[Path]]]:
    """Return a folder's classes, and its images for training and perhaps those for testing."""
    if not folder.is_dir():
        raise UserError(f"there is no folder {str(folder)!r}")
    train, test = folder / "train", folder / "test"
    parts = [part for part in (train, test) if part.is_dir()] if train.is_dir() else [folder]
    _warn_of_others(folder, parts)
    classes = sorted({path.name for part in parts for path in part.iterdir() if _is_class(path)})
    files = [[path for name in classes for path in _images(part / name)] for part in parts]
    files = [without_broken(own, part) for own, part in zip(files, parts, strict=True)]
    if not files[0]:
        known = ", ".join(sorted(SUFFIXES))
        raise UserError(f"there are no images in {parts[0]}/<class>/", f"images end in {known}")
    return classes, files


def without_broken(files: list[Path], folder: Path) -> list[Path]:
    """Return the images of a folder that are not damaged, and name the others.

    Raises UserError for an image that is refused, and if over a fifth are damaged.
    """
    found = zip(files, mapped(_damage, files, "checking images"), strict=True)
    broken = {path: error for path, error in found if error is not None}
    if 5 * len(broken) > max(5, len(files)) or (broken and len(broken) == len(files)):
        first = next(iter(broken.values()))
        raise UserError(f"{first.message} ({len(broken):,} of {len(files):,} are damaged)", _MEND)
    if broken:
        names = ", ".join(printable(str(path.relative_to(folder))) for path in [*broken][:_LISTED])
        more = f", and {len(broken) - _LISTED:,} more" * (len(broken) > _LISTED)
        count = f"{len(broken):,} damaged image{'s' * (len(broken) > 1)}"
        warn_once(f"{folder}: skipped {count}: {names}{more}")
    return [path for path in files if path not in broken]


def _damage(path: Path) -> UserError | None:
    """Return what is wrong with an image's file. Whole JPEG and PNG files are not decoded."""
    try:
        with opened(path) as image:
            if image.format == "PNG":
                image.verify()
            elif image.format not in ("JPEG", "MPO") or not path.read_bytes().endswith(b"\xff\xd9"):
                image.draft(None, (1, 1))
                image.load()
    except UserError as error:
        if error.hint != _MEND:
            raise
        return error
    return None


def read_image_inputs(files: list[Path], schema: Schema) -> Array:
    """Return images [m, *shape], from 0 to 255, as a folder's are stored. Raises UserError.

    A model takes them times `SCALE`, from 0 to 1, as it took its training's bytes, whatever went
    for white among them (16 among the digits).
    """
    if schema.colour not in BANDS or len(schema.shape) != 3:
        raise UserError(f"the model takes inputs of shape {schema.shape}, not images")
    if schema.scale == 1:
        raise UserError(
            f"{files[0]} is an image, and the model's inputs were arrays of other numbers "
            "than bytes",
            "give it npz, with numbers as in the training's",
        )
    form = Form((schema.shape[2], schema.shape[1]), schema.colour)
    deep = any(_header(file).deep for file in counted(files, len(files), "looking at images"))
    return lazy(ImageFiles(files, form, deep=deep), len(files))


def _warn_of_others(folder: Path, parts: list[Path]) -> None:
    """Name the folders beside train and test, such as a `val`, which are not read."""
    if parts == [folder]:
        return
    others = [path for path in folder.iterdir() if _is_class(path) and path not in parts]
    if others:
        log.warning(
            "%s: skipped %s: only train and test are read",
            folder, shown(sorted(path.name for path in others)),
        )  # fmt: skip


def _is_class(path: Path) -> bool:
    return path.is_dir() and not is_hidden(path)


def _images(folder: Path) -> list[Path]:
    """Return the images of a class, none where the folder is not there; name what is skipped."""
    if not folder.is_dir():
        return []
    entries = sorted(path for path in folder.iterdir() if not is_hidden(path))
    images = [path for path in entries if path.suffix.lower() in SUFFIXES and path.is_file()]
    if skipped := sorted({path.name for path in entries} - {path.name for path in images}):
        heic = any(name.lower().endswith((".heic", ".heif")) for name in skipped)
        why = "which are no images" + " that can be read; convert HEIC to JPEG" * heic
        warn_once(f"{folder}: skipped {shown(skipped)}, {why}")
    return images


def _check_empty(classes: set[str], files: list[list[Path]], request: Request) -> None:
    """Raise UserError for a class without images that the plan does not list."""
    if request.classes.may_grow:  # a new class's folder is made before its first image
        return
    filled = {path.parent.name for part in files for path in part}
    listed = {canonical(name) for name in request.classes.names or ()}
    if empty := sorted(name for name in classes - filled if canonical(name) not in listed):
        raise UserError(
            f"{request.text}: the class {printable(empty[0])!r} has no images",
            "remove its folder; or, where other peers have images of the class, list all classes "
            "in the plan: class_names = [...]",
        )


def is_hidden(path: Path) -> bool:
    """Tell whether an entry is a tool's and not a person's."""
    return path.name.startswith((".", "__")) or path.name.lower() in ("thumbs.db", "desktop.ini")


def _form(headers: list[_Header], request: Request) -> Form:
    """Return the form of all images, as the options, the stored model or the images say."""
    stored = request.schema if request.schema and request.schema.colour in BANDS else None
    colour = request.options.get("colour", stored.colour if stored else None)
    if colour is None:
        colour = "rgb" if any(header.colour == "rgb" for header in headers) else "grey"
    elif colour not in BANDS:
        raise UserError(f"colour={colour} is no colour mode", f"there are {', '.join(BANDS)}")
    if (wanted := request.options.get("size")) is not None:
        return Form(size_of(wanted), colour)
    size = (stored.shape[2], stored.shape[1]) if stored else headers[0].size
    if any(header.size != size for header in headers):
        warn_once(
            f"{request.text}: the images have several sizes; all are brought to that of the first, "
            f"{size[0]} x {size[1]}. " + option("size", "N") + " sets another"
        )
    return Form(size, colour)


def size_of(text: str) -> Size:
    """Return (width, height) of `size=N` or `size=WxH`. Raises UserError."""
    width, by, height = text.partition("x")
    numbers = (width, height if by else width)
    if not all(n.isdecimal() and len(n) <= 4 and 1 <= int(n) <= 4096 for n in numbers):
        raise UserError(f"size={text} is not a number of pixels from 1 to 4096, nor WIDTHxHEIGHT")
    return int(numbers[0]), int(numbers[1])


@contextmanager
def opened(path: Path) -> Iterator[Image.Image]:
    """Open an image whose size and frames are as they should be. Raises UserError."""
    try:
        with warnings.catch_warnings():
            # Pillow's own warning of large images, and of metadata that it does not need.
            warnings.simplefilter("ignore")
            # Of a path, Pillow 13 maps the pixels of a turned TIFF in the wrong shape.
            with path.open("rb") as file, Image.open(file, formats=_FORMATS) as image:
                if image.width * image.height > MAX_PIXELS:
                    raise UserError(
                        f"{path} has {image.width} x {image.height} pixels, more than {MAX_PIXELS}",
                        "make it smaller",
                    )
                # The second image of an MPO file is a preview of the same.
                if getattr(image, "n_frames", 1) > 1 and image.format != "MPO":
                    raise UserError(f"{path} holds several images", "save each in a file")
                # A TIFF of mode I has 32 bits a pixel, or 16 with a sign.
                if image.mode == "F" or (image.mode == "I" and image.format == "TIFF"):
                    raise UserError(
                        f"{path} has {_kind(image)} pixels, of an unknown range",
                        "save it with 8 or 16 bits a pixel, without a sign",
                    )
                yield image
    except UnidentifiedImageError:
        raise UserError(f"{path} is no image that can be read", _MEND) from None
    except OSError as error:
        raise UserError(
            f"cannot read the image {path}: {error.strerror or _line(error)}", _MEND
        ) from None
    except (ValueError, SyntaxError, EOFError, KeyError, IndexError, TypeError, OverflowError,
            Image.DecompressionBombError) as error:  # fmt: skip
        # A damaged file makes Pillow's decoders raise any of these.
        raise UserError(f"cannot read the image {path}: {_line(error)}", _MEND) from None


def _kind(image: Image.Image) -> str:
    return "floating-point" if image.mode == "F" else "32-bit or signed"


def _line(error: Exception) -> str:
    text = str(error).strip().partition("\n")[0][:200]
    return text or type(error).__name__


def _header(path: Path) -> _Header:
    """Return what is known of an image without its pixels. Raises UserError."""
    with opened(path) as image:
        size = image.size
        # Of TIFF, Pillow tells the upright size, and turns the pixels by itself.
        if image.format != "TIFF" and image.getexif().get(_ORIENTATION, 1) in _TURNED:
            size = size[::-1]
        grey = image.mode in _GREY or (image.mode in ("P", "PA") and _grey_palette(image))
        return _Header(size, "grey" if grey else "rgb", image.mode in _DEEP)


_ORIENTATION = 0x0112
_TURNED = (5, 6, 7, 8)
"""Values of the EXIF orientation that exchange width and height."""


def _grey_palette(image: Image.Image) -> bool:
    palette = np.array(image.getpalette() or [], dtype=np.uint8).reshape(-1, 3)
    return bool((palette == palette[:, :1]).all())


def _pixels(path: Path, form: Form, *, deep: bool) -> npt.NDArray[Any]:
    """Return one image [channels, height, width] from 0 to 255: bytes, or float32 if `deep`.

    Values of 16 bits keep what a byte would lose. Raises UserError.
    """
    with opened(path) as image:
        upright = as_shown(image, path)
        mode = "L" if form.colour == "grey" else "RGB"
        bands = [upright] if upright.mode == "F" else list(upright.convert(mode).split())
        resized = [np.asarray(band.resize(form.size)) for band in bands]
    # Resizing numbers that are no bytes overshoots at edges.
    pixels = np.clip(np.stack(resized), 0, 255)
    pixels = np.broadcast_to(pixels, (BANDS[form.colour], *pixels.shape[1:]))
    return pixels.astype(np.float32) if deep else np.asarray(pixels, dtype=np.uint8)


def as_shown(image: Image.Image, path: Path) -> Image.Image:
    """Return an image upright and opaque, from 0 to 255; `path` names it. Raises UserError."""
    upright = ImageOps.exif_transpose(image)
    return _deep(upright, path) if upright.mode in _DEEP else _flat(upright)


def _deep(image: Image.Image, path: Path) -> Image.Image:
    """Return an image of 16 bits a pixel as float32, from 0 to 255."""
    values = np.asarray(image).astype(np.float32)
    transparent = image.info.get("transparency")
    if isinstance(transparent, int):
        values[values == transparent] = 65535
    if values.min() < 0 or values.max() > 65535:
        raise UserError(
            f"{path} has pixels from {values.min():g} to {values.max():g}, of an unknown range",
            "save it with 8 or 16 bits a pixel",
        )
    return Image.fromarray(values * np.float32(255 / 65535))


def _flat(image: Image.Image) -> Image.Image:
    """Return an image of 8 bits a channel without transparency.

    [choice] What is transparent shows white, as on paper; what lies under it is often garbage.
    """
    if not image.has_transparency_data:
        return image
    grey = image.mode in _GREY
    image = image.convert("RGBA")
    laid = Image.alpha_composite(Image.new("RGBA", image.size, "white"), image)
    return laid.convert("L" if grey else "RGB")
