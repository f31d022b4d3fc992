import { expect } from 'chai';
import type { ChildProcess } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCertificates, enableAccessControl } from '../../../src/cli/local/secure.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { connect, type KvConnection } from '../../../src/client/index.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { argv, QuorateCommand, type Ended } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

/** A command that runs in the background. */
interface Started {
  readonly child: ChildProcess;
  readonly ended: Promise<Ended>;
  /** Waits until standard output matches, and returns it. */
  shows(pattern: RegExp): Promise<string>;
}

describe('quorate kv watch, lease, lock and elect, as a user with prefix permissions', function () {
  this.timeout(90_000);
  let directory: string;
  let cluster: LocalCluster;
  let quorate: QuorateCommand;
  let user: readonly string[];
  let kv: KvConnection;
  const children: ChildProcess[] = [];

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-locks-'));
    const certificates = await createCertificates(directory);
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 1,
      basePort: 0,
      directory,
      flags: { tls: certificates.node },
    });
    await enableAccessControl(cluster, certificates);
    const options = { endpoints: cluster.endpoints, tls: certificates.user, timeoutMs: 20_000 };
    const { client: admin } = connect(options);
    const encode = (prefix: string): string => Buffer.from(prefix).toString('base64');
    const read = ['lock/{app', '{app}'].map(encode);
    const role = {
      name: 'app',
      read,
      write: [...read, encode('lock/{blind}')],
      backup: false,
      operate: false,
    };
    await admin.changeCluster({ kind: 'setRole', ...role });
    await admin.changeCluster({ kind: 'setUser', name: 'app', roles: ['app'] });
    const { token } = await addToken(admin, 'app', 1);
    admin.close();
    kv = connect({ ...options, authToken: token });
    await cluster.waitFor('the permissions of the user', 20_000, () =>
      kv.get('{app}').then(
        () => true,
        () => false,
      ),
    );
    quorate = new QuorateCommand(cluster.endpoints);
    user = ['--tls', certificates.user, '--auth-token', token];
  });

  after(async () => {
    for (const child of children) child.kill('SIGKILL');
    kv.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  function start(args: readonly string[]): Started {
    let output = '';
    const ended = quorate.run(args, '', (out, child) => {
      if (out === '') children.push(child);
      output = out;
    });
    const shows = async (pattern: RegExp): Promise<string> => {
      await cluster.waitFor(`${pattern} from ${args[0]}`, 30_000, () =>
        Promise.resolve(pattern.test(output)),
      );
      return output;
    };
    return { child: children.at(-1) as ChildProcess, ended, shows };
  }

  it('prints one JSON event a line, stops at SIGINT, continues from a token, and ends when its pipe closes', async () => {
    const first = await kv.put('{app}w/a', 'one');
    const watch = start(argv`kv watch --prefix {app}w/ --current -o json ${user}`);
    await watch.shows(/synced/);
    await kv.delete('{app}w/a');
    const lines = (await watch.shows(/delete.*\n/)).trim().split('\n');
    const [listed, , deleted] = lines.map((line) => JSON.parse(line) as Record<string, string>);
    expect(listed).to.deep.equal({
      event: 'put',
      key: '{app}w/a',
      value: 'one',
      revision: first.revision,
    });
    expect(deleted).to.have.keys('event', 'key', 'revision', 'resume_token');
    watch.child.kill('SIGINT');
    expect((await watch.ended).err)
      .to.contain('continue with --from ')
      .and.contain('history: in memory only');
    expect(watch.child.signalCode).to.equal('SIGINT');

    const { revision } = await kv.put('{app}w/b', 'two\nlines');
    const resumed = start(
      argv`kv watch --prefix {app}w/ --strict --from ${deleted?.['resume_token']} ${user}`,
    );
    expect(await resumed.shows(/\n/)).to.equal(`put {app}w/b (revision ${revision}) two\\nlines\n`);
    resumed.child.stdout?.destroy();
    await kv.put('{app}w/c', 'three');
    expect((await resumed.ended).code).to.equal(0);
  });

  it('grants, renews and revokes a lease with its keys', async () => {
    const id = (
      await quorate.expect(
        argv`lease grant {app}@lease --ttl 1m ${user}`,
        0,
        /^\{app\}@lease@\d+\ngranted for 60000 ms\n$/,
      )
    ).out.trim();
    const txn = JSON.stringify({ then: [{ put: { key: '{app}2', value: 'b', lease: id } }] });
    await Promise.all([
      quorate.expect(argv`put {app}1 a --lease ${id} ${user}`, 0, /^ok/),
      quorate.expect(argv`kv txn ${txn} ${user}`, 0, /"succeeded":true/),
      quorate.expect(argv`lease renew ${id} ${user}`, 0, /renewed for 60000 ms/),
    ]);
    await Promise.all([
      quorate.expect(
        argv`lease show ${id} ${user}`,
        0,
        /^granted for 60000 ms, 2 keys, \d+ ms left\n\{app\}1\n\{app\}2\n$/,
      ),
      quorate.expect(
        argv`lease list --prefix {app} ${user}`,
        0,
        /^\{app\}@lease@\d+ {2}granted for 60000 ms, 2 keys, \d+ ms left\n$/,
      ),
      quorate.expect(argv`lease show ${id} --output json ${user}`, 0, /"key": ?"\{app\}2"/),
    ]);
    await quorate.expect(argv`lease revoke ${id} ${user}`, 0, /revoked/);
    expect(await kv.getMany(['{app}1', '{app}2'])).to.deep.equal([undefined, undefined]);
    await quorate.expect(argv`lease keep-alive ${id} ${user}`, 1, /KV_LEASE_GONE/);
  });

  it('gives a command its fence and signals, passes its exit code on, and releases the lock', async () => {
    const script = 'trap "exit 7" TERM; echo "$QUORATE_LOCK_KEY $QUORATE_FENCE"; sleep 600 & wait';
    const holder = start(argv`lock app1 --ttl 10m ${user} -- sh -c ${script}`);
    const [key = '', fence] = (await holder.shows(/\n/)).trim().split(' ');
    expect((await kv.entry(key))?.revision).to.equal(Number(fence));
    await quorate.expect(argv`lock app1 --try ${user} -- true`, 1, /held by another/);
    holder.child.kill('SIGTERM');
    expect((await holder.ended).code).to.equal(7);
    await quorate.expect(
      argv`lock app1 --try ${user} -- ${join(directory, 'missing')}`,
      127,
      /cannot run/,
    );
    expect(await kv.leader('app1')).to.equal(undefined);
  });

  it('kills the command and its children when the lock is lost, even if they ignore SIGTERM', async () => {
    const holder = start(
      argv`lock app2 --ttl 3s ${user} -- sh -c ${'trap "" TERM; echo "$QUORATE_LOCK_KEY"; sleep 600; true'}`,
    );
    await kv.delete((await holder.shows(/\n/)).trim());
    // The output closes only when `sleep` has ended too.
    const { code, err } = await holder.ended;
    expect(err).to.contain('the lock was lost');
    expect(code).to.equal(1);
  });

  it('holds the lock until the children of the command have ended too', async () => {
    const done = join(directory, 'done');
    const worker = 'trap "" TERM; echo up; while [ -d "$1" -a ! -e "$0" ]; do sleep 0.1; done';
    const holder = start(
      argv`lock app4 --ttl 10m ${user} -- sh -c ${`(${worker}); true`} ${done} ${directory}`,
    );
    let isWaiting = false;
    holder.child.stderr?.on('data', (text) => (isWaiting ||= /process group/.test(String(text))));
    await holder.shows(/up/);
    holder.child.kill('SIGTERM');
    await cluster.waitFor('the end of the shell', 30_000, async () => isWaiting);
    expect(await kv.tryLock('app4')).to.equal(undefined);
    writeFileSync(done, '');
    expect((await holder.ended).code).to.equal(143);
    expect(await kv.leader('app4')).to.equal(undefined);
  });

  it('takes the command and its children with it when it is killed', async () => {
    const script =
      'trap "echo forwarded" USR2; (trap "" USR2; echo up; sleep 60; echo survived) & wait; wait';
    const holder = start(argv`lock app5 ${user} -- sh -c ${script}`);
    await holder.shows(/up/);
    // A forwarded signal shows that quorate has finished starting the command.
    holder.child.kill('SIGUSR2');
    await holder.shows(/forwarded/);
    holder.child.kill('SIGKILL');
    expect((await holder.ended).out).to.equal('up\nforwarded\n');
  });

  it('elects a leader, shows it, and leaves the queue when interrupted', async () => {
    const observer = start(argv`elect app3 --observe ${user}`);
    const leader = start(argv`elect app3 first --ttl 10m ${user}`);
    await Promise.all([leader.shows(/^\d+\n/), observer.shows(/first\n/)]);
    const waiter = start(argv`elect app3 second --ttl 10m ${user}`);
    let values: string[] = [];
    await cluster.waitFor('two candidates', 30_000, async () => {
      values = [];
      for await (const { value } of kv.list({ prefix: 'lock/{app3}/' })) values.push(value);
      return values.length === 2;
    });
    await quorate.expect(argv`elect app3 ${user}`, 0, /^first\n$/);
    waiter.child.kill('SIGINT');
    expect((await waiter.ended).code).to.equal(130);
    leader.child.kill('SIGINT');
    expect((await leader.ended).code).to.equal(0);
    await observer.shows(/first\n\n$/);
  });

  it('rejects bad flags', async () => {
    await Promise.all([
      quorate.expect('kv watch', 2, /a key or --prefix/),
      quorate.expect('lock app --ttl 999ms', 2, /--ttl must be/),
      quorate.expect('lease revoke 17', 2, /KEY@REVISION/),
      quorate.expect('kv watch k --from hello!', 2, /--from must be a token/),
      quorate.expect('lock {app}', 2, /without { and }, got '{app}'/),
      quorate.expect('lock app echo hi -o json', 2, /an option follows 'echo'/),
      quorate.expect('elect app me git log -- file', 2, /an option follows 'git'/),
      quorate.expect('elect app -- echo true', 2, /give a value before --/),
    ]);
  });

  it('needs to read and write the prefix of a lock', async () => {
    for (const call of [
      () => kv.lock('other'),
      () => kv.lock('blind'),
      () => kv.leader('blind'),
      () => kv.watch().ready,
    ])
      expect((await errorOf(call())).code, String(call)).to.equal('KV_FORBIDDEN');
  });
});
