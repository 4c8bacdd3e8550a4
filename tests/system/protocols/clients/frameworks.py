"""Prints the ids that 4 threads take from Django's cache.

Usage: frameworks.py django-redis|django PORT
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import cache

BACKENDS = {
    "django-redis": "django_redis.cache.RedisCache",
    "django": "django.core.cache.backends.redis.RedisCache",
}
library, port = sys.argv[1:]
settings.configure(CACHES={"default": {"BACKEND": BACKENDS[library], "LOCATION": f"redis://127.0.0.1:{port}"}})


def take(_: int) -> int:
    # The key is `:1:orders`. The threads race to create it, and later calls must not reset it.
    cache.add("orders", 1000, timeout=None)
    return cache.incr("orders")


with ThreadPoolExecutor(4) as threads:
    print(*threads.map(take, range(200)), sep="\n")
