import { expect } from 'chai';
import fc from 'fast-check';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { peerTimeoutMs } from '../../../src/resp/peers/peer-calls.js';
import {
  antiEntropyIntervalMs,
  ScriptReplicator,
} from '../../../src/resp/peers/script-replicator.js';
import { LoadedScripts, loadedScriptsLimits } from '../../../src/resp/scripts/loaded-scripts.js';
import { sha1hex } from '../../../src/resp/scripts/lua-library.js';
import { clearScriptCache } from '../../../src/resp/scripts/script-cache.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { itWithAllCases } from '../../support/cases.js';
import type { RedisValue } from '../../support/redis-client.js';
import { PeerNetwork } from '../support/peer-network.js';

const toScript = (text: string, loadedAt: number) => ({
  hash: sha1hex(text),
  source: Buffer.from(text),
  loadedAt,
});

describe('a replica of the loaded scripts', () => {
  it('D620: holds the scripts that were loaded after the latest flush, in any order of arrival', () => {
    const anyEvent = fc.record({
      script: fc.option(fc.nat(5)),
      time: fc.integer({ min: 1, max: 12 }),
    });
    fc.assert(
      fc.property(fc.array(anyEvent), (events) => {
        const [one, other] = [events, events.toReversed()].map((order) => {
          const replica = new LoadedScripts();
          for (const { script, time } of order)
            if (script === null) replica.flush(time);
            else replica.add(toScript(String(script), time));
          return replica;
        });
        const flushedAt = Math.max(
          0,
          ...events.map(({ script, time }) => (script === null ? time : 0)),
        );
        const kept = events.filter(({ script, time }) => script !== null && time > flushedAt);
        const expected = [...new Set(kept.map(({ script }) => String(script)))];
        expect(one?.list().map(({ source }) => source.toString())).to.have.members(expected);
        expect(one?.digest).to.equal(other?.digest);
      }),
    );
  });

  it('evicts the scripts that were loaded first, beyond either limit', () => {
    const replica = new LoadedScripts();
    for (let n = loadedScriptsLimits.count + 2; n > 0; n--) replica.add(toScript(String(n), n));
    expect([1, 2, 3].map((n) => replica.find(sha1hex(String(n)))?.loadedAt)).to.eql([
      undefined,
      undefined,
      3,
    ]);
    for (let n = 1; n <= 20; n++) replica.add(toScript(String(n).padEnd(MiB), 100_000 + n));
    expect(replica.list()).to.have.length(loadedScriptsLimits.bytes / MiB);
    expect(Math.min(...replica.list().map(({ loadedAt }) => loadedAt))).to.equal(100_005);
  });
});

describe('the scripts of the plain port', () => {
  const [source, hash] = ['return(7)', sha1hex('return(7)')];
  let network: PeerNetwork;

  /** The nodes of this process share one cache of compiled scripts, so each command starts without it. */
  function ask(node: number, command: string): Promise<RedisValue> {
    clearScriptCache();
    return network.client(node).ask(command);
  }

  const listHolders = (wanted = hash): readonly number[] =>
    [...network.members].filter((id) => network.node(id).peers.scripts.findLoadedSource(wanted));

  async function start(ids: readonly number[]): Promise<void> {
    await network.start(ids);
    for (const id of ids) network.node(id).peers.scripts.start();
  }

  async function kill(id: number): Promise<void> {
    network.node(id).peers.scripts.close();
    await network.kill(id);
  }

  /** Waits until each node has compared its scripts with every other. */
  const waitForAntiEntropy = (): Promise<void> =>
    network.advance((network.members.size + 1) * antiEntropyIntervalMs);

  beforeEach(async () => {
    network = new PeerNetwork();
    await start([1, 2, 3]);
  });
  afterEach(() => network.close());

  it('are evicted only by a user who may flush them', async () => {
    const rights = rightsOf({ admin: { write: [''] }, guest: { write: ['guest/'] } });
    await network.start([4], { accessControl: new TestControl({ rights }) });
    const loadAs = async (user: string, text: string): Promise<readonly number[]> => {
      const client = network.client(4);
      await client.ask(`AUTH ${user} ${tokenOf(user)}`);
      expect(await client.ask(`SCRIPT LOAD ${text}`)).to.equal(sha1hex(text));
      return listHolders(sha1hex(text));
    };
    expect(await loadAs('guest', source)).to.eql([1, 2, 3, 4]);
    for (let n = 0; n < loadedScriptsLimits.bytes / MiB; n++) {
      const text = `${n}`.padEnd(n === 0 ? MiB - source.length : MiB);
      await network.node(4).peers.scripts.load(sha1hex(text), Buffer.from(text), true);
    }
    expect(await loadAs('guest', 'return(8)')).to.eql([]);
    expect(listHolders()).to.eql([1, 2, 3, 4]);
    expect(await loadAs('admin', 'return(8)')).to.eql([1, 2, 3, 4]);
    expect(listHolders()).to.eql([]);
  });

  it('D621: are on every node when SCRIPT LOAD replies, and on none when SCRIPT FLUSH does', async () => {
    expect(await ask(1, `SCRIPT LOAD ${source}`)).to.equal(hash);
    expect(listHolders()).to.eql([1, 2, 3]);
    expect(await ask(2, `EVALSHA ${hash.toUpperCase()} 1 key`)).to.equal(7);
    expect(await ask(3, `SCRIPT EXISTS none ${hash} ${sha1hex('other')}`)).to.eql([0, 1, 0]);
    expect(await ask(3, 'SCRIPT FLUSH')).to.equal('OK');
    expect(listHolders()).to.eql([]);
    expect(await ask(2, `EVALSHA ${hash} 0`)).to.match(/^-NOSCRIPT/);
  });

  it('are found on other nodes by a node that has just started', async () => {
    await ask(1, `SCRIPT LOAD ${source}`);
    await start([4]);
    expect(listHolders()).to.eql([1, 2, 3]);
    expect(await ask(4, `SCRIPT EXISTS ${hash}`)).to.eql([1]);
    expect(await ask(4, `EVALSHA ${hash} 1 key`)).to.equal(7);
  });

  itWithAllCases('survive a rolling restart, in more requests than one', async () => {
    const sources = Array.from({ length: 1100 }, (_, n) =>
      `--${n}`.padEnd(n < 3 ? 100 * KiB : 200),
    );
    for (const text of ['', ...sources])
      await network.node(1).peers.scripts.load(sha1hex(text), Buffer.from(text), true);
    for (const id of [1, 2, 3]) {
      await kill(id);
      await start([id]);
      await waitForAntiEntropy();
    }
    for (const text of ['', ...sources]) expect(listHolders(sha1hex(text))).to.eql([1, 2, 3]);
  });

  it('D620: wait once for a hanging node, which later brings back no flushed script', async () => {
    await ask(1, `SCRIPT LOAD ${source}`);
    network.pause(3);
    const { scripts } = network.node(1).peers;
    const first = scripts.load(sha1hex('first'), Buffer.from('first'), true);
    await network.advance(peerTimeoutMs);
    await first;
    // No time passes, so these commands cannot wait for node 3.
    await ask(1, 'SCRIPT FLUSH');
    const later = String(await ask(1, 'SCRIPT LOAD return(8)'));
    expect([listHolders(), listHolders(later)]).to.eql([[3], [1, 2]]);
    await network.resume(3);
    await waitForAntiEntropy();
    expect([listHolders(), listHolders(later)]).to.eql([[], [1, 2, 3]]);
  });

  it('D621: are loaded and flushed by a new node, although the times of the others are ahead', async () => {
    const ahead = network.clock.wallMs() + 3_600_000;
    for (const id of [1, 2, 3]) network.node(id).peers.scripts.receive({ flushedAt: ahead });
    await start([4]);
    await ask(4, `SCRIPT LOAD ${source}`);
    expect(listHolders()).to.eql([1, 2, 3, 4]);
    await start([5]);
    await ask(5, 'SCRIPT FLUSH');
    expect(listHolders()).to.eql([]);
  });

  it('cause one search for a script that a transaction names many times', async () => {
    const before = network.callCount;
    const calls = Array.from({ length: 5 }, () => `EVALSHA ${sha1hex('none')} 1 key`);
    const replies = await network.client(1).askAll(['MULTI', ...calls, 'EXEC']);
    expect(String(replies.at(-1)).match(/NOSCRIPT/g)).to.have.length(5);
    expect(network.callCount - before).to.equal(2);
  });

  it('cause no calls while there are none', async () => {
    const before = network.callCount;
    await waitForAntiEntropy();
    expect(network.callCount).to.equal(before);
  });

  it('are not evicted by one huge script that a raised value limit allows', async () => {
    const scripts = new ScriptReplicator({
      calls: network.node(1).peers.calls,
      cache: { findSource: () => undefined, clear: () => undefined },
      getScriptBytesMax: () => 64 * MiB,
    });
    for (const text of [source, ' '.repeat(loadedScriptsLimits.bytes)])
      await scripts.load(sha1hex(text), Buffer.from(text), true);
    expect(listHolders()).to.eql([2, 3]);
  });

  it('ignore a source that does not have its hash', () => {
    const script = { ...toScript(source, 5), source: Buffer.from('return(666)') };
    expect(network.node(1).peers.scripts.receive({ scripts: [script] }).missingHashes).to.eql([
      hash,
    ]);
    expect(listHolders()).to.eql([]);
  });
});
