import { execFile } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { promisify } from 'node:util';
import { expect } from 'chai';
import { decode, encode, TRUNCATED_RESPONSE, type Packet } from 'dns-packet';
import { NameServer } from '../../jepsen/name-server.js';
import { messageOf } from '../../src/runtime/errors.js';
import { NameLookups } from '../../src/runtime/network/lookup.js';
import { realSystem, type ResolverSystem } from '../../src/runtime/network/resolver.js';
import { ManualClock } from '../support/manual-clock.js';
import { until } from '../transport/fixture.js';

describe('the lookup of host names', () => {
  let server: NameServer;
  let clock: ManualClock;
  let files: Record<string, string>;
  let environment: Record<string, string>;
  /** The system resolver was asked for these names in a thread. */
  let askedInThread: string[];
  /** The modules of nsswitch.conf that were asked in a child process. */
  let askedModules: string[];
  let families: number[];
  let lookups: NameLookups;

  function createLookups(nameServerPort: number): NameLookups {
    const system: ResolverSystem = {
      clock,
      nameServerPort,
      environment,
      readFile: (name) => files[name],
      async askInThread(name) {
        askedInThread.push(name);
        if (name === 'printer') return ['10.9.9.9'];
        throw Object.assign(new Error(`getaddrinfo ENOTFOUND ${name}`), { code: 'ENOTFOUND' });
      },
      async askInChild(name, modules) {
        askedModules.push(...modules);
        return name === 'printer' ? ['10.9.9.9'] : [];
      },
      listFamilies: () => families,
    };
    return new NameLookups(system);
  }

  beforeEach(async () => {
    server = await NameServer.start('127.0.0.1', 0);
    clock = new ManualClock();
    files = { 'resolv.conf': 'nameserver 127.0.0.1\nsearch .\n' };
    environment = {};
    askedInThread = [];
    askedModules = [];
    families = [4, 6];
    lookups = createLookups(server.port);
  });
  afterEach(() => {
    clock.jump(60_000);
    server.close();
  });

  const silence = (name: string): unknown => server.records.set(name, { kind: 'silent' });
  /** Starts a lookup that ends with its addresses, or with the message of its error. */
  const find = (name: string): Promise<readonly string[] | string> =>
    lookups.findCurrentOrLast(name).catch(messageOf);
  /** Waits until the server has received this many questions, of which a lookup sends two. */
  const untilAsked = (name: string, count = 2): Promise<void> =>
    until(`${name} is asked for`, () => (server.queryCounts.get(name) ?? 0) >= count);

  it('D784: resolves a name while others get no answer, and gives those no thread', async () => {
    const names = ['a', 'b', 'c', 'd'];
    names.forEach(silence);
    const dead = names.map(find);
    const timersOfFour = clock.timersSet;
    dead.push(...names.map(find));
    expect(clock.timersSet, 'lookups of one name are shared').to.equal(timersOfFour);
    server.point('live', '10.0.0.1', 'fd00::1');
    expect(await find('LIVE')).to.deep.equal(['10.0.0.1', 'fd00::1']);
    await untilAsked('d');
    expect(lookups.findProblem('a')).to.equal(undefined);
    clock.jump(1000);
    expect(lookups.findProblem('a')).to.contain('no answer for over 1000 ms');
    clock.jump(9000);
    expect((await Promise.all(dead))[0]).to.equal(
      'the name server (127.0.0.1) gave no answer for a (ETIMEOUT)',
    );
    expect(lookups.findProblem('A')).to.equal(await dead[0]);
    expect(askedInThread).to.deep.equal([]);
    expect(clock.timersSet).to.equal(0);
  });

  it('D785: takes an answer after 8 s, and offers it while the next lookup is slow', async () => {
    silence('q1');
    const first = find('q1');
    await untilAsked('q1');
    server.point('q1', '10.0.0.1');
    clock.jump(8000);
    expect(await first).to.deep.equal(['10.0.0.1']);
    expect(lookups.findProblem('q1')).to.equal(undefined);
    silence('q1');
    const second = find('q1');
    clock.jump(1000);
    clock.jump(9000);
    expect(await second).to.deep.equal(['10.0.0.1']);
  });

  it('D785: takes the answer to a question that it has repeated since', async () => {
    server.records.set('q1', { kind: 'addresses', addresses: ['10.0.0.1'], delayMs: 2500 });
    families = [4];
    const found = find('q1');
    await untilAsked('q1', 1);
    silence('q1');
    expect(await found).to.deep.equal(['10.0.0.1']);
  });

  it('D786: prefers a prompt answer to the previous one, even that the name is gone', async () => {
    for (const address of ['10.0.0.1', '10.0.0.2']) {
      server.point('q1', address);
      expect(await find('q1')).to.deep.equal([address]);
    }
    server.records.delete('q1');
    expect(await find('q1')).to.equal('getaddrinfo ENOTFOUND q1');
    silence('q1');
    const slow = find('q1');
    clock.jump(10_000);
    expect(await slow).to.contain('gave no answer');
  });

  it('offers the previous answer neither for other servers, nor once it is forgotten', async () => {
    for (const name of ['redis', 'q1']) {
      server.point(name, '10.0.0.1');
      await find(name);
      silence(name);
    }
    lookups.forget('Q1');
    const slow = [lookups.findCurrent('redis').catch(messageOf), find('q1')];
    clock.jump(1000);
    await clock.settle();
    clock.jump(9000);
    for (const result of await Promise.all(slow)) expect(result).to.contain('gave no answer');
  });

  it('D787: lets the process exit while the name server is silent', async () => {
    silence('q1');
    const importModule = (name: string): string =>
      `await import('${new URL(`../../src/runtime/network/${name}.js`, import.meta.url).href}')`;
    const program = `
      const { NameLookups } = ${importModule('lookup')};
      const { realSystem } = ${importModule('resolver')};
      const readFile = (name) => (name === 'resolv.conf' ? 'nameserver 127.0.0.1' : '');
      const listFamilies = () => [4, 6];
      new NameLookups({ ...realSystem, readFile, listFamilies, nameServerPort: ${server.port} })
        .findCurrent('q1.')
        .catch(() => console.log('waited for the lookup'));
      process.stdin.resume();`;
    const run = promisify(execFile)(process.execPath, ['--input-type=module', '-e', program]);
    await untilAsked('q1');
    run.child.stdin?.end();
    expect((await run).stdout).to.equal('');
  });

  it('reads the hosts file first, and again for each lookup', async () => {
    server.point('q1', '10.0.0.1');
    files['hosts'] = '# 10.1.1.0 q1\n10.1.1.1\tlong.example Q1 # q2\n10.1.1.2 q11\n::1 q1\n';
    expect(await find('q1')).to.deep.equal(['10.1.1.1', '::1']);
    files['hosts'] = '';
    expect(await find('q1')).to.deep.equal(['10.0.0.1']);
  });

  it('follows the search list and ndots, and their environment variables', async () => {
    files['resolv.conf'] = 'nameserver 127.0.0.1\nsearch one.test two.test.\noptions ndots:2\n';
    for (const name of ['q.a', 'q.a.b']) {
      server.point(name, '10.0.0.1');
      server.point(`${name}.two.test`, '10.0.0.2');
      server.point(`${name}.three.test`, '10.0.0.3');
    }
    expect(await find('q.a')).to.deep.equal(['10.0.0.2']);
    expect(await find('q.a.')).to.deep.equal(['10.0.0.1']);
    expect(await find('q.a.b')).to.deep.equal(['10.0.0.1']);
    Object.assign(environment, { LOCALDOMAIN: 'three.test', RES_OPTIONS: 'ndots:5' });
    expect(await find('q.a.b')).to.deep.equal(['10.0.0.3']);
  });

  it('asks the system resolver after a prompt denial, and without resolv.conf', async () => {
    expect(await find('printer')).to.deep.equal(['10.9.9.9']);
    files = {};
    silence('printer');
    expect(await find('printer')).to.deep.equal(['10.9.9.9']);
  });

  it('asks the modules of nsswitch.conf in a child process while DNS is slow', async () => {
    files['nsswitch.conf'] = 'hosts: files mdns4_minimal [NOTFOUND=return] resolve dns\n';
    ['printer', 'q1'].forEach(silence);
    const [known, dead] = [find('printer'), find('q1')];
    clock.jump(1000);
    expect(await known).to.deep.equal(['10.9.9.9']);
    clock.jump(9000);
    expect(await dead).to.contain('gave no answer');
    expect(askedModules).to.deep.equal(['mdns4_minimal', 'mdns4_minimal']);
    expect(askedInThread).to.deep.equal([]);
  });

  it('asks the modules of nsswitch.conf if no name server is running', async () => {
    files = { 'resolv.conf': 'nameserver 127.0.0.2', 'nsswitch.conf': 'hosts: dns mdns4' };
    expect(await find('printer')).to.deep.equal(['10.9.9.9']);
    expect(askedInThread).to.deep.equal([]);
  });

  it('reads the output of getent', async () => {
    // The child does not keep the process alive, but the name server of this test does.
    const expected = process.platform === 'linux' ? ['127.0.0.1'] : [];
    expect(await realSystem.askInChild('127.0.0.1', ['files'])).to.deep.equal(expected);
  });

  it('does not wait long for a server that ignores questions for IPv6', async () => {
    server.ignoredTypes.add('AAAA');
    server.point('q1', '10.0.0.1');
    const found = find('q1');
    const timersBefore = clock.timersSet;
    await until('IPv4 is answered', () => clock.timersSet > timersBefore);
    clock.jump(500);
    expect(await found).to.deep.equal(['10.0.0.1']);
  });

  it('asks only for the address families that the machine has and resolv.conf allows', async () => {
    server.point('q1', '10.0.0.1', 'fd00::1');
    families = [6];
    expect(await find('q1')).to.deep.equal(['fd00::1']);
    server.ignoredTypes.add('AAAA');
    families = [4];
    expect(await find('q1')).to.deep.equal(['10.0.0.1']);
    families = [4, 6];
    environment['RES_OPTIONS'] = 'no-aaaa';
    expect(await find('q1')).to.deep.equal(['10.0.0.1']);
  });

  it('D785: waits for the IPv4 address although the IPv6 address has come', async () => {
    server.ignoredTypes.add('A');
    server.point('q1', '10.0.0.1', 'fd00::1');
    const found = find('q1');
    await untilAsked('q1', 3);
    clock.jump(4000);
    server.ignoredTypes.clear();
    expect(await found).to.deep.equal(['10.0.0.1', 'fd00::1']);
  });

  it('D881: ends the search at a silent domain, after the time that resolv.conf allows', async () => {
    files['resolv.conf'] = 'search staging.test test\noptions timeout:1 attempts:1';
    silence('q1.staging.test');
    server.point('q1.test', '10.0.0.66');
    const found = find('q1');
    clock.jump(1000);
    expect(await found).to.equal(
      'the name server (127.0.0.1) gave no answer for q1.staging.test (ETIMEOUT): ' +
        'if q1 means a name in another domain, write that in full, with a final dot',
    );
    expect(await find('q1.test.')).to.deep.equal(['10.0.0.66']);
  });

  it('asks the next server if one is not running, or after its timeout', async () => {
    files['resolv.conf'] = 'nameserver 127.0.0.2\nnameserver 127.0.0.1\noptions timeout:2\n';
    server.point('q1', '10.0.0.1');
    expect(await find('q1.')).to.deep.equal(['10.0.0.1']);
    const first = await NameServer.start('127.0.0.2', server.port);
    try {
      first.records.set('q1', { kind: 'silent' });
      server.point('q1', '10.0.0.2');
      const found = lookups.findCurrent('q1.');
      clock.jump(2000);
      expect(await found).to.deep.equal(['10.0.0.2']);
    } finally {
      first.close();
    }
  });

  /** Looks up `q1` at a socket that sends the given packets in reply to each question. */
  async function findWithReplies(reply: (query: Packet) => readonly Buffer[]): Promise<unknown> {
    const socket = createSocket('udp4', (query, { port, address }) => {
      for (const packet of reply({ ...decode(query), type: 'response' }))
        socket.send(packet, port, address);
    });
    await once(socket.bind(0, '127.0.0.1'), 'listening');
    lookups = createLookups(socket.address().port);
    return find('q1').finally(() => socket.close());
  }
  const answers: Packet['answers'] = [
    { type: 'CNAME', name: 'q1', data: 'target.test' },
    { type: 'A', name: 'target.test', data: '10.0.0.1' },
  ];

  it('follows an alias, and ignores packets that do not answer its question', async () => {
    const found = await findWithReplies((query) => [
      encode({ ...query, id: (query.id ?? 0) ^ 1 }),
      encode({ ...query, questions: [{ type: 'A', name: 'q2' }] }),
      encode({ ...query, answers }),
    ]);
    expect(found).to.deep.equal(['10.0.0.1']);
  });

  const [serverFailure, unknownName, refused] = [2, 3, 5];
  const withFlags = (flags: number) => (query: Packet) => encode({ ...query, flags });
  const byFamily = (ipv4: number, ipv6: number) => (query: Packet) =>
    encode({ ...query, flags: query.questions?.[0]?.type === 'A' ? ipv4 : ipv6 });

  /** Looks up `q1`, whose first search domain gets this reply, and whose second has an address. */
  function findInTwoDomains(reply: (query: Packet) => Buffer): Promise<unknown> {
    files['resolv.conf'] = 'search staging.test test';
    return findWithReplies((query) => {
      const { name = '', type } = query.questions?.[0] ?? {};
      if (name !== 'q1.test') return [reply(query)];
      return [
        encode({ ...query, answers: type === 'A' ? [{ type, name, data: '10.0.0.66' }] : [] }),
      ];
    });
  }

  for (const [title, reply] of Object.entries({
    'a server failure': withFlags(serverFailure),
    'a refusal': withFlags(refused),
    'a truncated reply of a server without TCP': withFlags(TRUNCATED_RESPONSE),
    'a damaged reply': (query: Packet) => encode({ ...query, answers }).subarray(0, -1),
    'a failure for IPv4 only': byFamily(serverFailure, 0),
    'a failure for IPv6, if there is no IPv4 address': byFamily(0, serverFailure),
  }))
    it(`D881: ends the search at ${title}`, async () => {
      expect(await findInTwoDomains(reply)).to.contain('gave no answer for q1.staging.test');
      expect(askedInThread).to.deep.equal([]);
    });

  it('D881: goes on to the next domain after "no such name" and "no such record"', async () => {
    for (const reply of [withFlags(unknownName), withFlags(0), byFamily(unknownName, refused)])
      expect(await findInTwoDomains(reply)).to.deep.equal(['10.0.0.66']);
  });

  it('asks the next server after a refusal', async () => {
    const first = createSocket('udp4', (query, { port, address }) => {
      first.send(encode({ ...decode(query), type: 'response', flags: refused }), port, address);
    });
    await once(first.bind(server.port, '127.0.0.2'), 'listening');
    files['resolv.conf'] = 'nameserver 127.0.0.2\nnameserver 127.0.0.1';
    server.point('q1', '10.0.0.1');
    expect(await find('q1.').finally(() => first.close())).to.deep.equal(['10.0.0.1']);
  });
});
