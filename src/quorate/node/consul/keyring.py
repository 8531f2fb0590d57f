"""Keeps the gossip key in ``data_dir``, in Consul's file: a JSON list of keys in Base64, of which the first is in use.

Consul's users give ``encrypt`` only for the first start, or leave an old key there after a rotation. So the file
overrides the setting. Source: Consul's documentation (``-encrypt``, ``-disable-keyring-file``).
"""

import json
import logging
import os
from binascii import b2a_base64
from typing import Final

from quorate.errors import UsageError
from quorate.runtime.disk import atomic_write
from quorate.runtime.disk.file_disk import FileDisk
from quorate.servers.consul.config.builder import decode_key
from quorate.servers.consul.config.model import AgentConfig

log = logging.getLogger(__name__)

_FOLDER: Final = "serf"
_FILE: Final = f"{_FOLDER}/local.keyring"


def load(config: AgentConfig) -> bytes:
    """Return the key to use, which may be empty. Raises UsageError if the file exists but is unusable."""
    if config.dev or not config.data_dir or config.disable_keyring_file:
        return config.encrypt
    path = os.path.join(config.data_dir, _FILE)
    try:
        with open(path, "rb") as file:
            key = decode_key(json.load(file)[0])
    except FileNotFoundError, NotADirectoryError:
        return config.encrypt
    except OSError as error:
        raise UsageError(f"data_dir: {path}: {(error.strerror or '').lower()}") from None
    except ValueError, LookupError, TypeError, AttributeError:
        raise UsageError(f"{path}: expected a JSON list of gossip keys; remove the file and set `encrypt`") from None
    if config.encrypt not in (b"", key):
        log.warning("`encrypt` is ignored, because %s has another key; remove that file to change the key", path)
    return key


def save(disk: FileDisk, config: AgentConfig) -> None:
    """Store ``config.encrypt`` in the locked data directory, unless a key is stored there. Raises OSError."""
    if config.encrypt and not config.disable_keyring_file and not disk.exists(_FILE):
        disk.make_folder(_FOLDER)
        keys = [b2a_base64(config.encrypt, newline=False).decode()]
        atomic_write.replace(f"{disk.root}/{_FILE}", json.dumps(keys).encode(), mode=0o600)
