from limits import parse, storage, strategies

from transcript import end, show, url

store = storage.storage_from_string(url)
limit = parse('3/hour')
for name, strategy in sorted(strategies.STRATEGIES.items()):
    limiter = strategy(store)
    show(name, [limiter.hit(limit, name) for _ in range(4)], limiter.test(limit, name))
    show('remaining', limiter.hit(limit, name, 'other', cost=2), limiter.get_window_stats(limit, name, 'other')[1])
    limiter.clear(limit, name)
    show('cleared', limiter.test(limit, name))
show('reset', store.check(), store.reset())
end()
