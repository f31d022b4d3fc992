/**
 * The events of Redis' keyspace notifications. Each belongs to a class, whose letter enables it in
 * `notify-keyspace-events`.
 */
const eventsByClass = {
  g: [
    'del',
    'expire',
    'persist',
    'rename_from',
    'rename_to',
    'move_from',
    'move_to',
    'copy_to',
    'restore',
  ],
  $: ['set', 'setrange', 'append', 'incrby', 'incrbyfloat', 'setbit', 'pfadd'],
  l: ['lpush', 'rpush', 'lpop', 'rpop', 'linsert', 'lset', 'lrem', 'ltrim', 'sortstore'],
  s: ['sadd', 'srem', 'spop', 'sinterstore', 'sunionstore', 'sdiffstore'],
  h: ['hset', 'hdel', 'hincrby', 'hincrbyfloat', 'hexpire', 'hpersist', 'hexpired'],
  z: [
    'zadd',
    'zincr',
    'zrem',
    'zpopmin',
    'zpopmax',
    'zremrangebyrank',
    'zremrangebyscore',
    'zremrangebylex',
    'zrangestore',
    'zinterstore',
    'zunionstore',
    'zdiffstore',
    'georadiusstore',
    'geosearchstore',
  ],
  x: ['expired'],
  t: [
    'xadd',
    'xtrim',
    'xdel',
    'xsetid',
    'xgroup-create',
    'xgroup-setid',
    'xgroup-destroy',
    'xgroup-createconsumer',
    'xgroup-delconsumer',
  ],
  m: ['keymiss'],
  n: ['new'],
} as const;

export type KeyspaceEvent = (typeof eventsByClass)[keyof typeof eventsByClass][number];

/** Returns the events of the class with this letter. Other letters have none. */
export function listEventsOfClass(letter: string): readonly KeyspaceEvent[] {
  return Object.entries(eventsByClass).find(([name]) => name === letter)?.[1] ?? [];
}
