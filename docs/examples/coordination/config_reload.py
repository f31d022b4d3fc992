"""Prints the settings under {config}/ at the start and after each change.

Run `python3 config_reload.py`, and then `quorate kv put '{config}/color' blue`.
"""
import json
from contextlib import suppress

from cluster import follow

PREFIX = b"{config}/"

with suppress(KeyboardInterrupt):
    for keys in follow(PREFIX, prefix=True):
        settings = {key[len(PREFIX) :].decode(): keys[key].value.decode() for key in sorted(keys)}
        print("config:", json.dumps(settings, separators=(",", ":")), flush=True)
