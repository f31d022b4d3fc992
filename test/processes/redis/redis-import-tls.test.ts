import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCertificates } from '../../../src/cli/local/secure.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

describe('an import from a Redis server', function () {
  this.timeout(60_000);

  it("connects to a TLS cluster with a user's certificate directory", async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-import-'));
    const certificates = await createCertificates(directory);
    const start = (name: string, flags: Readonly<Record<string, string>>): Promise<LocalCluster> =>
      LocalCluster.start({
        launcher: warmHosts,
        directory: join(directory, name),
        nodes: 1,
        basePort: 0,
        redis: true,
        flags,
      });
    const clusters: LocalCluster[] = [];
    try {
      // Any server that speaks the Redis protocol can be the source.
      for (const [name, flags] of [
        ['old', {}],
        ['new', { tls: certificates.node }],
      ] as const)
        clusters.push(await start(name, flags));
      const [from, to] = clusters.map((cluster) => cluster.node(1));
      const command = new QuorateCommand();
      await command.expect(`kv put a 1 -e ${from?.clientAddress}`, 0, /^ok/);
      const target = argv`-e ${to?.clientAddress} --tls ${certificates.user}`;
      const url = `redis://${from?.redisPlainAddress}`;
      const line = argv`redis import ${url} --to ${to?.redisAddress}`;
      await command.expect(line, 1, /only connections with TLS: if the cluster has TLS, add --tls/);
      await command.expect(argv`${line} ${target}`, 0, /1 key copied/);
      await command.expect(argv`kv get a ${target}`, 0, /^1\n$/);
    } finally {
      for (const cluster of clusters) await cluster.stop();
      rmSync(directory, { recursive: true });
    }
  });
});
