"""Helps to write a program whose output must be the same on every server, at any speed."""
import os
import time
from typing import Callable

url = os.environ['REDIS_URL']


def show(label: str, *values: object) -> None:
    print(f'{label}: {values!r}', flush=True)


def until(condition: Callable[[], object]) -> None:
    """Polls until the condition holds. The test that runs the program sets the deadline."""
    while not condition():
        time.sleep(0.02)


def end() -> None:
    print('end', flush=True)
