"""Downloads by the hub's own client, from a stand-in on loopback."""

import hashlib
import json
import re
import shutil
import threading
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import unquote

import pytest

from peer.data.pretrained.base import Base
from peer.errors import UserError
from tests.support.bases import LORA, base_plan

NAME, COMMIT = "hf:somebody/tiny", "a" * 40


@pytest.fixture
def hub(base, tmp_path, monkeypatch):
    """Serves `folder`, a base that pools its first token. `refused` has error codes by path."""
    folder = Path(shutil.copytree(base("bert")[3:], tmp_path / "served"))
    (folder / "1_Pooling").mkdir()
    (folder / "1_Pooling" / "config.json").write_text('{"pooling_mode_cls_token": true}')
    (folder / "pytorch_model.bin").write_text("a pickle")
    served = SimpleNamespace(folder=folder, refused={}, asked=[])

    def content(path):
        if "/tree/" in path:
            files = [file for file in folder.rglob("*") if file.is_file()]
            entry = {"type": "file", "oid": "0", "size": 1}
            return json.dumps(
                [entry | {"path": str(f.relative_to(folder))} for f in files]
            ).encode()
        if path.startswith("/api/"):
            return json.dumps({"id": NAME[3:], "sha": COMMIT}).encode()
        file = folder / path.split("/", 5)[-1]
        return file.read_bytes() if file.is_file() else None

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            served.asked.append(path := unquote(self.path.partition("?")[0]))
            body = content(path)
            refusals = [own for part, own in served.refused.items() if part in path]
            status, code = (*refusals, (404, "EntryNotFound") if body is None else (200, ""))[0]
            body = body if status == 200 else b""
            self.send_response(status)
            headers = {"X-Repo-Commit": COMMIT, "X-Error-Code": code, "Content-Length": len(body)}
            for key, value in (headers | {"ETag": hashlib.sha256(body).hexdigest()}).items():
                self.send_header(key, str(value))
            self.end_headers()
            self.wfile.write(body * (self.command == "GET"))

        do_HEAD = do_GET  # noqa: N815

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        for key, value in {
            "ENDPOINT": address,
            "HUGGINGFACE_CO_URL_TEMPLATE": address + "/{repo_id}/resolve/{revision}/{filename}",
            "HF_HUB_CACHE": str(tmp_path / "hub"),
            "HF_HUB_OFFLINE": False,
            "HF_HUB_DISABLE_TELEMETRY": True,
        }.items():
            monkeypatch.setattr(f"huggingface_hub.constants.{key}", value)
        yield served
        server.shutdown()


def found(model=None, **keys):
    return Base.of_plan(base_plan(model=NAME, **keys), model, "text")


def fetch_as_transformers_does():
    from huggingface_hub import hf_hub_download

    for name in ("config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"):
        hf_hub_download(NAME[3:], name)


def fail_half_way(hub):
    hub.refused["1_Pooling"] = 400, ""
    with pytest.raises(UserError, match="cannot download"):
        found(NAME)
    hub.refused.clear()
    fetch_as_transformers_does()


@pytest.mark.parametrize("fill", [lambda hub: fetch_as_transformers_does(), fail_half_way])
def test_a_half_filled_cache_is_completed_or_refused(hub, fill):
    fill(hub)
    hub.asked.clear()
    with pytest.raises(UserError, match=r"may lack 1_Pooling/config\.json"):
        found()
    assert not hub.asked
    whole = found(f"hf:{hub.folder}").card.digest
    assert found(NAME).card.digest == whole
    assert not any("main" in path or path.endswith(".bin") for path in hub.asked)
    hub.asked.clear()
    assert found().card.digest == found(NAME).card.digest == whole
    assert not hub.asked


def test_a_model_of_a_half_filled_cache_keeps_its_features(hub):
    fetch_as_transformers_does()
    (snapshot,) = Path("hub").glob("*/snapshots/*")
    former = found(f"hf:{snapshot}")
    card = replace(former.card, name=NAME[3:], folder=None)
    assert Base.of_card(card).pooling == former.pooling
    assert found(**LORA).folder == snapshot.absolute()  # an adapter does not pool
    assert found(NAME).pooling != former.pooling
    assert Base.of_card(card).pooling == former.pooling


def test_a_cache_of_an_earlier_release_serves_without_the_hub(hub, caplog):
    from huggingface_hub import snapshot_download

    (hub.folder / "modules.json").write_text('[{"type": "Pooling", "path": "1_Pooling"}]')
    snapshot_download(NAME[3:], ignore_patterns=["modules.json", "*.bin"])
    hub.refused["/"] = 400, ""
    assert found().card.digest == found(NAME).card.digest == found(f"hf:{hub.folder}").card.digest
    assert "may lack modules.json" in caplog.text


def test_shards_are_those_that_the_index_names(hub):
    shard = "model.safetensors-00001-of-00001.safetensors"
    (hub.folder / "model.safetensors").rename(hub.folder / shard)
    index = hub.folder / "model.safetensors.index.json"
    index.write_text(json.dumps({"weight_map": {"a": shard}}))
    assert (found(NAME).folder / shard).is_file()
    shutil.rmtree("hub")
    index.write_text(json.dumps({"weight_map": {"a": "pytorch_model.bin"}}))
    with pytest.raises(UserError, match="no weights as safetensors"):
        found(NAME)
    assert not any(path.endswith(".bin") for path in hub.asked)


@pytest.mark.parametrize(
    ("part", "refusal", "words"),
    [
        ("/resolve/", (401, "GatedRepo"), "accept a licence .* HF_TOKEN"),
        ("/revision/", (404, "RevisionNotFound"), "no revision refs/pr/3 .* pretrained.revision"),
        ("/", (401, "RepoNotFound"), "no such model"),
    ],
)
def test_a_refusal_of_the_hub_is_told_by_its_cause(hub, part, refusal, words):
    keys = {"pretrained": {"revision": "refs/pr/3"}}
    hub.refused[part] = refusal
    with pytest.raises(UserError) as error:
        found(NAME, **keys)
    assert re.search(words, f"{error.value.message} {error.value.hint}")
    hub.refused.clear()
    assert found(NAME, **keys).card.digest == found(**keys).card.digest


def test_a_revision_is_no_path_out_of_the_cache():
    with pytest.raises(ValueError, match="pattern"):
        base_plan(pretrained={"revision": "refs/../../x"})
