"""Prints the settings under {config}/ at the start and after each change."""
from cluster import connect, follow

for settings in follow(connect(), "{config}/"):
    print("config:", *(f"{name}={settings[name]}" for name in sorted(settings)), flush=True)
