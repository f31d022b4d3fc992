import assert from 'node:assert/strict';
import { cpSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Credentials } from '../../src/auth/credentials.js';
import { ManualClock } from '../support/manual-clock.js';
import { Certificates } from './certificates.js';

const dayMs = 86_400_000;

describe('TLS credentials', () => {
  let certificates: Certificates;
  let directory: string;

  beforeEach(async () => {
    certificates = await Certificates.make();
    directory = await certificates.node();
  });
  afterEach(() => {
    certificates.remove();
  });

  const open = (): Credentials => new Credentials(directory, () => Date.now());
  const copy = (from: string, ...names: string[]): void => {
    for (const name of names) cpSync(join(from, name), join(directory, name));
  };

  it('fail to load from an invalid file, with an error that names the file and the fix', async () => {
    assert.throws(
      () => new Credentials('/none', () => 0),
      /cannot read \/none\/ca.crt.*quorate cert/,
    );
    const other = await certificates.node();
    copy(other, 'tls.key');
    assert.throws(open, /tls.key is not the key of .*tls.crt: copy both/);
    copy(other, 'tls.crt');
    assert.equal(typeof open().expiresAtMs, 'number');
    truncateSync(join(directory, 'tls.key'), 50);
    assert.throws(open, /tls.key is damaged.*quorate cert/);
    truncateSync(join(directory, 'tls.crt'), 50);
    assert.throws(open, /tls.crt contains no whole certificate.*quorate cert/);
    rmSync(join(directory, 'tls.crt'));
    assert.throws(open, /cannot read .*tls.crt/);
  });

  it('are rejected if they are expired, not yet valid, or issued by an untrusted CA', async () => {
    const old = await certificates.node(undefined, [], { fromMs: Date.now() - 2 * dayMs, days: 1 });
    assert.throws(() => new Credentials(old, () => Date.now()), /tls.crt expired on \d+-\d+-\d+: /);
    const early = await certificates.node(undefined, [], { fromMs: Date.now() + dayMs, days: 1 });
    assert.throws(() => new Credentials(early, () => Date.now()), /valid from .*clock/);
    const foreign = await Certificates.make();
    copy(foreign.directory, 'ca.crt');
    foreign.remove();
    assert.throws(open, /not issued by a CA in .*ca.crt: add/);
  });

  it('of a node stay in use if a reload finds the certificate of a user or of another cluster', async () => {
    const openNode = (): Credentials =>
      new Credentials(directory, () => Date.now(), 'node.quorate');
    const credentials = openNode();
    const { context } = credentials;
    for (const other of [await certificates.user('ann'), await certificates.node('node.sales')]) {
      copy(other, 'tls.crt', 'tls.key');
      assert.throws(() => {
        credentials.refresh();
      }, /tls.crt is for DNS:[\w.]+, and not for node.quorate: create .*`quorate cert node`/);
      assert.throws(openNode, /not for node.quorate/);
      assert.equal(credentials.context, context);
    }
  });

  it('are reloaded at run time, but only once the new files are complete', async () => {
    const clock = new ManualClock();
    const lines: string[] = [];
    const credentials = open();
    const { context, expiresAtMs: endsMs } = credentials;
    let changes = 0;
    credentials.onChange.push(() => changes++);
    let onLine = (): void => undefined;
    const stop = credentials.watch(clock, (level, _, message) => {
      lines.push(`${level} ${message}`);
      onLine();
    });
    clock.jump(10_000);
    await clock.settle();
    assert.deepEqual([changes, lines], [0, []]);

    const next = await certificates.node(undefined, [], { days: 500 });
    copy(next, 'tls.key');
    for (let look = 0; look < 3; look++) clock.jump(10_000);
    await clock.settle();
    assert.equal(credentials.context, context);
    assert.deepEqual(lines, ['error cannot use the new certificate: the old one stays in use']);

    copy(next, 'tls.crt');
    clock.jump(10_000);
    await new Promise<void>((resolve) => (onLine = resolve));
    assert.notEqual(credentials.context, context);
    assert.ok(credentials.expiresAtMs > endsMs);
    assert.equal(changes, 1);
    assert.equal(lines[1], 'info new certificate in use');
    stop();
  });

  it('may trust two CAs, so that a cluster can rotate its CA', async () => {
    const next = await Certificates.make();
    const both = [certificates, next].map((ca) =>
      readFileSync(join(ca.directory, 'ca.crt'), 'utf8'),
    );
    copy(await next.node(), 'tls.crt', 'tls.key');
    next.remove();
    assert.throws(open, /not issued/);
    writeFileSync(join(directory, 'ca.crt'), both.join(''));
    assert.equal(typeof open().expiresAtMs, 'number');
  });
});
