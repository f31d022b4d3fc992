/** Declares one test for each table row of a command that must be rejected. */
import { expect } from 'chai';
import type { MetaCommand, RejectionReason } from '../../src/meta/commands/schema.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { apply, reasonOf } from './clusters.js';
import { deeplyFrozen } from './topology-check.js';

export type Row = readonly [
  name: string,
  command: MetaCommand,
  reason: RejectionReason,
  says: string,
];

export function refuses(topology: Topology, rows: readonly Row[]): void {
  deeplyFrozen(topology);
  for (const [name, command, reason, says] of rows) {
    it(`rejects ${name} (${reason}) and changes nothing`, () => {
      const { topology: left, result } = apply(topology, command);
      expect(reasonOf(result)).to.equal(reason);
      expect(result.kind === 'refused' ? result.message : '').to.contain(says);
      expect(result.version).to.equal(topology.version);
      expect(left).to.equal(topology);
    });
  }
}
