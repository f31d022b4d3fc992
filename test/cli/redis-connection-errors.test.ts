import { rejects } from 'node:assert/strict';
import { RedisConnection } from '../../src/cli/redis/connection.js';
import { withImportSession } from '../../src/cli/redis/import-session.js';
import { parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { readTlsFiles } from '../../src/client/tls.js';
import { freePorts } from '../../src/testing/ports.js';
import { enableTls, useServers } from '../processes/redis/import/support.js';

describe('an import that cannot use a redis-server', function () {
  this.timeout(60_000);
  const startServer = useServers();

  it('names the server and the remedy', async function () {
    const { run, port, tlsAddress, certificates } = await enableTls(await startServer(this));
    await run('ACL SETUSER reader on >pw ~* +@read', 'CONFIG SET requirepass secret');
    const [address, { ca }] = [`127.0.0.1:${port}`, readTlsFiles(certificates)];
    for (const [url, options, message] of [
      [`redis://${address}`, {}, /NOAUTH .*: give its password in the URL/],
      [`redis://reader:pw@${address}`, {}, /: 127.0.0.1:\d+: NOPERM .*'info'/],
      [`redis://${tlsAddress}`, {}, /start the URL with rediss:/],
      [`rediss://${address}`, { timeoutMs: 200 }, /start the URL with redis:/],
      [`rediss://${tlsAddress}`, {}, /ca.crt, with --source-tls/],
      [`rediss://${tlsAddress}`, { tls: { ca } }, /need a client certificate/],
    ] as const) {
      const server = { ...parseRedisUrl(url, 30_000), ...options };
      await rejects(
        withImportSession('', async ({ open }) => void (await open(server))),
        message,
      );
    }
  });

  it('gives up on a cluster that stays down, and then fails every command at once', async function () {
    const [bus] = await freePorts(1);
    const flags = `--cluster-enabled yes --cluster-port ${bus} --cluster-announce-ip 127.0.0.1`;
    const { run, url } = await startServer(this, 'redis-7', flags.split(' '));
    // A cluster with unassigned slots reports `cluster_state:fail`, and answers CLUSTERDOWN.
    await run('CLUSTER ADDSLOTSRANGE 0 16000');
    const connection = await RedisConnection.open(parseRedisUrl(url, 30_000));
    try {
      // Only the limit on retries is short, so that a slow machine cannot fail the connection.
      Object.assign(connection, { timeoutMs: 100 });
      const outage = /retries timed out after 0.3 s: a node of this cluster is/;
      await rejects(connection.executeTransaction([['SET', 'a', 1]]), outage);
      await rejects(connection.execute('PING'), outage);
    } finally {
      connection.close();
    }
  });
});
