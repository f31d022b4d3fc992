import { expect } from 'chai';
import type { CommandContext } from '../../../src/resp/definition/command.js';
import { CommandCounts } from '../../../src/observe/command-counts.js';
import { buildCommandStatsSection, info } from '../../../src/resp/commands/server/server-report.js';
import { ClientRegistry } from '../../../src/resp/clients/client-registry.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';

describe('the Redis INFO command', () => {
  const counts = new CommandCounts();
  const facts = { Server: { quorate_node: 7 }, CPU: { used_cpu_user: 0.5 } };
  // INFO uses no other part of the context.
  const context = {
    info: () => ({ ...facts, Commandstats: buildCommandStatsSection(counts.stats()) }),
    client: { socket: {} },
    clients: new ClientRegistry(),
    broker: new PubSubBroker(() => undefined),
  } as unknown as CommandContext;
  const ask = (...sections: string[]): string => {
    const words = sections.map((each) => Buffer.from(each));
    const reply = info(words, context);
    if (reply instanceof Promise) throw new Error('there are no keys to count');
    return reply.kind === 'bulk' ? Buffer.from(reply.value).toString() : reply.kind;
  };

  it('returns the requested sections, matching their names case-insensitively', () => {
    expect(ask('cpu')).to.equal('# CPU\r\nused_cpu_user:0.5\r\n');
    expect(ask('CLUSTER', 'cpu', 'none').split('\r\n\r\n').length).to.equal(2);
    expect(ask('none')).to.equal('');
  });

  it('returns the default sections when none is named', () => {
    expect(ask()).to.equal(ask('default'));
    expect(ask()).to.include('redis_version:7.0.15\r\nredis_mode:standalone\r\nquorate_node:7\r\n');
  });

  it('reports per-command statistics on request, counted as in /metrics but since the last statistics reset', () => {
    counts.add('get', '', 0.000_010);
    counts.add('get', 'WRONGTYPE', 0.000_005);
    counts.add('get', 'MOVED', 0);
    counts.addMalformed('get');
    const get =
      'cmdstat_get:calls=2,usec=15,usec_per_call=7.50,rejected_calls=2,failed_calls=1\r\n';
    expect(ask('commandstats')).to.equal(`# Commandstats\r\n${get}`);
    expect(ask('everything')).to.equal(ask('all')).and.to.include(get);
    expect(ask()).not.to.include('cmdstat');
    counts.reset();
    expect(ask('commandstats')).to.equal('# Commandstats\r\n');
    counts.add('get', '', 0.000_002);
    expect(ask('commandstats')).to.include('cmdstat_get:calls=1,usec=2,usec_per_call=2.00,');
    expect([...counts.replies()]).to.deep.equal([
      ['get', '', 2],
      ['get', 'WRONGTYPE', 1],
      ['get', 'MOVED', 1],
      ['get', 'ERR', 1],
    ]);
  });
});
