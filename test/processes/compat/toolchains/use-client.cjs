/** Uses the parts of a client package that need its schema, its timers and its dependencies. */
module.exports = async function useClient({ connect, KvError, QuorateLevel }) {
  const connection = connect();
  const space = crypto.randomUUID();
  const kv = connection.namespace(`{${space}}`);
  const watch = kv.watch({ key: 'k' });
  await watch.ready;
  await kv.put('k', 'a');
  const { value: event } = await watch[Symbol.asyncIterator]().next();
  // The conflict makes `update` sleep before its second attempt.
  const updated = await kv.update('k', async (value) => {
    if (value === 'a') await kv.bytes().put('k', Buffer.from('b'));
    return `${value}c`;
  });
  const lock = await kv.lock('job');
  const error = await kv.lock('job', { waitMs: 1 }).catch((reason) => reason);
  await lock.release();
  const level = new QuorateLevel(connection.client, { space });
  await level.open();
  await level.put('k', 'level');
  const stored = await level.get('k');
  connection.close();
  const code = error instanceof KvError && error.code;
  return `${event.value} ${typeof event.revision} ${updated} ${code} ${stored}`;
};
