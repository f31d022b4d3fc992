import { rejects } from 'node:assert/strict';
import { withImportSession } from '../../src/cli/redis/import-session.js';
import { parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { readTlsFiles } from '../../src/client/tls.js';
import { enableTls, useServers } from '../processes/redis/import/support.js';

describe('an import that cannot connect to a redis-server', function () {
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
      [`rediss://${tlsAddress}`, { tls: { ca } }, /needs a client certificate/],
    ] as const) {
      const server = { ...parseRedisUrl(url, 30_000), ...options };
      await rejects(
        withImportSession('', async ({ open }) => void (await open(server))),
        message,
      );
    }
  });
});
