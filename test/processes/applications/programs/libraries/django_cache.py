from django.conf import settings
from django.core.cache import cache

from transcript import end, show, until, url

settings.configure(CACHES={'default': {'BACKEND': 'django_redis.cache.RedisCache', 'LOCATION': url}})

cache.set('visits', 1)
show('incr', cache.incr('visits'), cache.decr('visits', 5), cache.add('visits', 9))
cache.set_many({f'page:{n}': {'n': n} for n in range(50)})
show('get_many', cache.get_many(['page:1', 'missing', 'page:2']))
show('ttl', cache.persist('visits'), cache.ttl('visits'), cache.touch('visits', 600))
show('version', cache.incr_version('visits'), cache.get('visits', version=2))
cache.set('brief', 1, timeout=0.05)
until(lambda: 'brief' not in cache)
with cache.lock('lock'):
    show('patterns', sorted(cache.keys('page:4?')), cache.delete_pattern('page:1*'))
show('delete_many', cache.delete_many(['page:2', 'page:3']), len(set(cache.iter_keys('*'))))
cache.clear()
show('cleared', cache.keys('*'))
end()
