/**
 * A workload that detects lost, duplicated, stale or rejected operations. Each counter is
 * incremented by exactly one client.
 */
import { expect } from 'chai';
import type { QuorateClient } from '../../src/client/index.js';
import { startLoadForEach, type BackgroundLoad } from '../processes/support/background-load.js';
import { bytes, text } from '../processes/support/fixture.js';
import { chooseSize } from '../support/cases.js';

const countersPerClient = 4;
/** The rate of all counters together leaves CPU time for the nodes that are restarting. */
const perSecond = chooseSize({ small: 10, full: 40 });

/** Starts the workload with the given clients, keyed by name. */
export function startCounting(clients: Readonly<Record<string, QuorateClient>>): BackgroundLoad {
  const counters = Object.entries(clients).flatMap(([name, client]) =>
    Array.from({ length: countersPerClient }, (_, n) => ({ client, name: `${name}-${n}` })),
  );
  return startLoadForEach(counters, perSecond, async ({ client, name }, turn) => {
    const key = bytes(name);
    const { value } = await client.increment({ key, delta: 1 });
    const { kv } = await client.get({ key });
    expect(`${value}, ${text(kv?.value)}`, name).to.equal(`${turn + 1}, ${turn + 1}`);
  });
}
