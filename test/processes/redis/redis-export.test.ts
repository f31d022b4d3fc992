import { rejects } from 'node:assert/strict';
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { prepareProgram } from '../../../scripts/application-programs.js';
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import { createClusterAccess } from '../../../src/cli/backup/cluster-calls.js';
import { createCertificates, enableAccessControl } from '../../../src/cli/local/secure.js';
import { exportCommand } from '../../../src/cli/redis/export/definition.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { QuorateClient } from '../../../src/client/index.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { decodeFile, laterMs } from '../../rdb/samples.js';
import { RunningProgram } from '../applications/running-program.js';
import { bytes } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { repeatCall, useServers, useTarget } from './import/support.js';
import { warmHosts } from '../support/node-hosts.js';

const runExport = (words: readonly string[]): Promise<unknown> =>
  exportCommand().parseAsync(words, { from: 'user' });

describe('quorate redis export', function () {
  this.timeout(300_000);
  const [getTarget, startServer] = [useTarget({ nodes: 3, shards: 4 }), useServers()];

  it('D607: gives redis-server every job of a running BullMQ in exactly one state', async function () {
    const { quorate, cluster, plainPort } = getTarget();
    const { run, file } = await startServer(this);
    const ids = Array.from({ length: 300 }, (_, n) => String(n + 1));
    const url = `redis://127.0.0.1:${plainPort}`;
    const program = new RunningProgram(
      prepareProgram('queues/bullmq-cycle.cjs', url, String(ids.length)),
    );
    try {
      await cluster.waitFor('the workers', 120_000, () => {
        expect(program.hasExited, program.log).to.equal(false);
        return Promise.resolve(program.lines.includes('running'));
      });
      const result = await quorate.json(argv`redis export ${file}`);
      expect(result).to.include({ snapshot: true, leased_keys: 0, rdb_version: 10 });
      expect(program.hasExited, program.log).to.equal(false);
    } finally {
      program.kill();
    }
    await run('DEBUG RELOAD NOSAVE');
    const states = await Promise.all(
      ['LRANGE bull:cycle:wait', 'LRANGE bull:cycle:active', 'ZRANGE bull:cycle:delayed'].map(
        (read) => run(`${read} 0 -1`),
      ),
    );
    expect(states.flat()).to.have.members(ids);
    expect(await run(`EXISTS ${ids.map((id) => `bull:cycle:${id}`).join(' ')}`)).to.equal(
      ids.length,
    );
  });

  it('writes the same keys from a cut, a scan and a backup, and leaves a running backup alone', async () => {
    const { quorate, redis, client, cluster, directory } = getTarget();
    const [path, backups] = [join(directory, 'a file'), join(directory, 'backups')];
    const exportKeys = async (...flags: readonly string[]): Promise<object> => {
      await runExport([path, '-e', cluster.endpoints.join(), ...flags]);
      const entries = Object.entries(await decodeFile(readFileSync(path)));
      return Object.fromEntries(entries.filter(([name]) => !name.includes('bull:')));
    };
    await redis.askAll([
      'SELECT 3',
      `SET text 1 PXAT ${laterMs}`,
      'SELECT 0',
      'SETBIT bitmap 9000000 1',
      repeatCall(2500, `'rpush','{t}pinned',i`),
      'HSET {t}hash a 1 b 2',
      `HPEXPIREAT {t}hash ${laterMs} FIELDS 1 b`,
      'ZADD scores -0 a 0.1 b',
      'XGROUP CREATE empty g 0 MKSTREAM',
    ]);
    await quorate.expect('slot pin {t}pinned --shard 1 --wait', 0, /pin/);
    const running = await takeClusterSnapshot(createClusterAccess(client));
    const first = await exportKeys();
    expect(first).to.have.keys(
      '3 text',
      '0 bitmap',
      '0 {t}pinned',
      '0 {t}hash',
      '0 scores',
      '0 empty',
    );
    expect(await exportKeys('--scan')).to.deep.equal(first);
    const { backup } = (await quorate.json(argv`backup create ${backups}`)) as { backup: string };
    const between = new Date().toISOString();
    await redis.ask('SET later 1');
    await quorate.expect(argv`backup create ${backups} --since latest`, 0, /complete/);
    const second = { ...first, '0 later': ['string', 0, '1'] };
    // A shard keeps three snapshots open, so exports that left theirs open would have closed the first.
    for (let round = 0; round < 2; round++) expect(await exportKeys()).to.deep.equal(second);
    let readBytes = 0;
    for (const source of running.sources)
      for await (const { length } of source.readChunks()) readBytes += length;
    await running.close();
    expect(readBytes).to.be.above(2500);

    expect(await exportKeys('--from', backups)).to.deep.equal(second);
    expect(await exportKeys('--from', backups, '--backup', backup)).to.deep.equal(first);
    expect(await exportKeys('--from', backups, '--at', between)).to.deep.equal(first);
    await rejects(exportKeys('--at', between), /--backup and --at need --from/);
    await rejects(exportKeys('--from', backups, '--scan'), /--scan reads a cluster/);
  });
});

describe('quorate redis export by a user who may only read', function () {
  this.timeout(300_000);

  it('needs --scan, which succeeds although the fields of a large hash keep expiring', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-export-'));
    const certificates = await createCertificates(directory);
    const flags = { tls: certificates.node };
    const cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 1,
      basePort: 0,
      directory,
      flags,
    });
    const admin = new QuorateClient({ endpoints: cluster.endpoints, tls: certificates.node });
    try {
      await enableAccessControl(cluster, certificates);
      const role = { name: 'reader', read: [''], write: [], backup: false, operate: false };
      await admin.changeCluster({ kind: 'setRole', ...role });
      await admin.changeCluster({ kind: 'setUser', name: 'reader', roles: ['reader'] });
      const { token } = await addToken(admin, 'reader', 1);
      const key = bytes('online');
      const execute = async (line: string): Promise<void> => {
        const reply = await admin.command(key, line.split(' '));
        expect(Buffer.from(reply).toString()).not.to.match(/^-/);
      };
      const lasting = Array.from({ length: 12_000 }, (_, n) => `user${n} web`);
      for (let at = 0; at < lasting.length; at += 4000)
        await execute(`HSET online ${lasting.slice(at, at + 4000).join(' ')}`);
      // One field expires every 10 ms, for 15 s.
      await execute(
        "EVAL for\ti=1,1500\tdo\tredis.call('hset',KEYS[1],i,i)\t" +
          "redis.call('hpexpire',KEYS[1],10*i,'FIELDS',1,i)\tend 1 online",
      );
      // The export reads the times of a stream's consumers with a script, which this user may run too.
      await admin.command(bytes('jobs'), 'XGROUP CREATE jobs g 0 MKSTREAM'.split(' '));
      const [path, trusted] = [join(directory, 'dump.rdb'), join(directory, 'trusted')];
      cpSync(join(certificates.user, 'ca.crt'), join(trusted, 'ca.crt'));
      const reader = new QuorateCommand(cluster.endpoints, { QUORATE_TOKEN: token });
      for (const command of [argv`redis export`, argv`kv dump`])
        await reader.expect(
          argv`${command} ${path} --tls ${trusted}`,
          3,
          /permission backup.*--scan/,
        );
      await reader.expect(
        argv`redis export ${path} --scan --tls ${trusted}`,
        0,
        /^2 keys exported.*\nwarning: this export is no snapshot.*leave out --scan\n$/,
      );
      const fields = (await decodeFile(readFileSync(path)))['0 online'] ?? [];
      expect(fields.filter((field) => String(field).startsWith('user'))).to.deep.equal(
        lasting.sort(),
      );
    } finally {
      admin.close();
      await cluster.stop();
      rmSync(directory, { recursive: true });
    }
  });
});
