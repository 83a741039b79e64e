"""The archive of a fixture: the data directories of its brokers, and `expected.json`."""
import io
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

FIXTURES = Path(__file__).with_name("fixtures")
MANIFEST = "expected.json"

# Members store each other's addresses, so a cluster must come back on these. No other test uses this part of 127/8.
PEER_ADDRESSES = [f"127.26.0.{number}:15872" for number in (1, 2, 3)]

# Diagnostics, locks and reserved space. They name the machine or carry no data, and a start creates them again.
OMITTED = ("LOG", "LOG.old.*", "OPTIONS-*", "LOCK", "lock", "reserve")


def data_files(folder: Path) -> Iterator[Path]:
    for path in sorted(folder.glob("data-*/**/*")):
        if path.is_file() and not any(path.match(pattern) for pattern in OMITTED):
            yield path


def pack(folder: Path, manifest: dict, target: Path, forbidden: list[str]) -> None:
    """Writes an archive without owners and times. No file in it may contain one of the `forbidden` strings."""
    with tarfile.open(target, "x:xz") as archive:
        def add(name: str, content: bytes) -> None:
            for text in forbidden:
                assert text.encode() not in content, f"{name} contains {text}"
            member = tarfile.TarInfo(name)
            member.size, member.mode = len(content), 0o600
            archive.addfile(member, io.BytesIO(content))

        add(MANIFEST, json.dumps(manifest, indent=1).encode())
        for path in data_files(folder):
            add(str(path.relative_to(folder)), path.read_bytes())


def unpack(source: Path, folder: Path) -> dict:
    """Extracts an archive and returns its manifest."""
    with tarfile.open(source, "r|xz") as archive:
        for member in archive:
            path = (folder / member.name).resolve()
            assert member.isfile() and path.is_relative_to(folder.resolve()), member.name
            path.parent.mkdir(parents=True, exist_ok=True)
            content = archive.extractfile(member)
            assert content, member.name
            path.write_bytes(content.read())
    return json.loads((folder / MANIFEST).read_text())
