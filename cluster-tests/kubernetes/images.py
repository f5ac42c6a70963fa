"""Writes images.tar. Each image is the Dockerfile's runtime image with one more binary."""

import hashlib
import io
import json
import os
import shutil
import tarfile

# The tags of each image, the name of its binary, and the source of that binary.
IMAGES = [
    (["tristream:1", "tristream:2"], "tristream", os.environ["TRISTREAM_BIN"]),
    (["tristream:older"], "tristream", os.environ["TRISTREAM_OLDER_BIN"]),
    (["kubectl:1"], "kubectl", "kubectl"),
    (["pause:1"], "catatonit", "catatonit"),
]


def read(archive: tarfile.TarFile, name: str) -> bytes:
    file = archive.extractfile(name)
    assert file, f"the image has no {name}"
    return file.read()


def add(archive: tarfile.TarFile, data: bytes, name: str = "") -> str:
    """Returns the name of the new entry, which by default is its digest."""
    entry = tarfile.TarInfo(name or hashlib.sha256(data).hexdigest())
    entry.size, entry.mode = len(data), 0o755
    if entry.name not in archive.getnames():
        archive.addfile(entry, io.BytesIO(data))
    return entry.name


def layer(name: str, source: str) -> bytes:
    data, path = io.BytesIO(), shutil.which(source) or source
    with tarfile.open(fileobj=data, mode="w") as archive, open(path, "rb") as binary:
        add(archive, binary.read(), f"usr/local/bin/{name}")
    return data.getvalue()


with tarfile.open(os.environ["IMAGE_FILE"]) as runtime, tarfile.open("images.tar", "w") as out:
    [base] = json.loads(read(runtime, "manifest.json"))
    layers = [add(out, read(runtime, it)) for it in base["Layers"]]
    manifest = []
    for tags, name, source in IMAGES:
        config, digest = json.loads(read(runtime, base["Config"])), add(out, layer(name, source))
        config["rootfs"]["diff_ids"].append(f"sha256:{digest}")
        config.pop("history", None)
        if name != "tristream":
            config["config"] = {"Env": ["PATH=/usr/local/bin:/usr/bin:/bin"]}
        if name == "catatonit":
            config["config"]["Entrypoint"] = [name, "-P"]
        manifest.append({
            "Config": add(out, json.dumps(config).encode()),
            "Layers": [*layers, digest],
            "RepoTags": [f"localhost/{tag}" for tag in tags],
        })
    add(out, json.dumps(manifest).encode(), "manifest.json")
