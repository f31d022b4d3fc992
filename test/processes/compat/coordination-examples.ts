/** Runs the programs of docs/examples/coordination/ against one cluster. */
import { expect } from 'chai';
import { cpSync } from 'node:fs';
import { join } from 'node:path';
import { bytes, startCluster, type RunningCluster } from '../support/fixture.js';
import { ExamplePrograms, interrupt, type Program } from './example-programs.js';

/** A process that is going to be killed has a short TTL, so that the test waits little. */
const shortTtlSeconds = 4;
const longTtlSeconds = 600;
const examples = ['config-reload', 'service-discovery', 'leader-election'] as const;

type Example = (typeof examples)[number];

/** Defines the tests. `app` is a project in which the package is installed. */
export function testCoordinationExamples(
  app: string,
  compile: (project: string, ...files: string[]) => Promise<void>,
): void {
  let running: RunningCluster;
  let programs: ExamplePrograms;

  const start = (example: Example, ...args: (string | number)[]): Program =>
    programs.start([process.execPath, `${example}.mjs`, ...args.map(String)]);

  before(async () => {
    cpSync(join(app, 'node_modules/quorate/docs/examples/coordination'), app, { recursive: true });
    await Promise.all([
      compile(app, ...examples.map((name) => `${name}.mts`)),
      startCluster({ shards: 2 }).then((started) => (running = started)),
    ]);
    const env = { ...process.env, QUORATE_ENDPOINTS: running.cluster.endpoints.join(',') };
    programs = new ExamplePrograms(running.cluster, { cwd: app, env });
  });
  afterEach(() => programs.killAll());
  after(() => running?.stop());

  it('registers services, and removes one that stops or is killed', async () => {
    const register = (id: string, ttlSeconds: number): Program =>
      start('service-discovery', id, `${id}:80`, ttlSeconds);
    const [a, b] = [register('a', longTtlSeconds), register('b', longTtlSeconds)];
    await programs.waitForLastLine('web: a:80 b:80', [a, b]);
    const c = register('c', shortTtlSeconds);
    await programs.waitForLastLine('web: a:80 b:80 c:80', [a, b, c]);
    c.child.kill('SIGKILL');
    await programs.waitForLastLine('web: a:80 b:80', [a, b]);
    expect(await interrupt(a)).to.equal(0);
    await programs.waitForLastLine('web: b:80', [b]);
  });

  it('elects one leader at a time, with rising fences', async () => {
    const { client } = running;
    const candidates = new Map<string, Program>();
    for (const [name, ttlSeconds] of [
      ['ann', longTtlSeconds],
      ['bob', shortTtlSeconds],
      ['di', longTtlSeconds],
    ] as const) {
      candidates.set(name, start('leader-election', name, ttlSeconds));
      await programs.waitFor(`${name} in the queue`, async () => {
        for await (const { kvs = [] } of client.range({ prefix: bytes('lock/{scheduler}/') }))
          if (kvs.length === candidates.size) return true;
        return false;
      });
    }
    let lastFence = 0;
    for (const [name, program] of candidates) {
      await programs.waitFor(`a job of ${name}`, async () => {
        const { kv } = await client.get({ key: bytes('{scheduler}/last-run') });
        return Buffer.from(kv?.value ?? []).toString() === name && program.lines.length > 0;
      });
      const fence = Number(/^\w+ leads with fence (\d+)$/.exec(program.lines.join())?.[1]);
      expect(fence, program.errors).to.be.above(lastFence);
      expect(await client.leader('scheduler')).to.include({ fence });
      lastFence = fence;
      candidates.delete(name);
      for (const { lines } of candidates.values()) expect(lines).to.deep.equal([]);
      if (name === 'bob') program.child.kill('SIGKILL');
      else expect(await interrupt(program)).to.equal(0);
    }
    expect(await client.leader('scheduler')).to.equal(undefined);
  });

  it('reloads the configuration, and misses no change while its node dies', async () => {
    const { client, cluster } = running;
    const put = (name: string, value: string): Promise<unknown> =>
      client.put({ key: bytes(`{config}/${name}`), value: bytes(value) });
    await put('color', 'blue');
    const reader = start('config-reload');
    await programs.waitForLastLine('config: {"color":"blue"}', [reader]);
    await client.command(bytes('{config}/'), [
      'MSET',
      '{config}/color',
      'red',
      '{config}/size',
      '9',
    ]);
    await programs.waitForLastLine('config: {"color":"red","size":"9"}', [reader]);
    expect(reader.lines).to.have.length(2);
    reader.child.kill('SIGSTOP');
    await cluster.kill(1);
    await put('size', '10');
    await client.delete({ key: bytes('{config}/color') });
    reader.child.kill('SIGCONT');
    await programs.waitForLastLine('config: {"size":"10"}', [reader]);
  });
}
