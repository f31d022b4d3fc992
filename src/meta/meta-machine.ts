/**
 * The replicated state machine of the metadata group. It keeps the topology and the permissions in
 * memory as immutable values, and persists them in the engine as many small records. A new state
 * becomes visible only after its batch has been written. The commands themselves are implemented in
 * commands/apply-command.ts.
 */
import type { Entry } from '../../raft/index.js';
import {
  stateMachineKey,
  stateMachineRange,
  type Engine,
  type EngineBatch,
  type KeyRange,
} from '../../storage/index.js';
import { emptyPermissions, type Permissions } from '../auth/permissions.js';
import type { Applied, Leadership, StateMachine } from '../group/state-machine.js';
import { applyCommand } from './commands/apply-command.js';
import {
  applyCheckCommand,
  checkKeysEnd,
  checkKeysStart,
  decodeCheckResults,
  diffCheckRecords,
  noCheckResults,
  type CheckResults,
} from './commands/check-commands.js';
import { isCheckCommand } from './commands/check-schema.js';
import { decodeMetaCommand, type MetaResult } from './commands/schema.js';
import {
  permissionKeysEnd,
  diffPermissionRecords,
  decodePermissions,
  permissionKeysStart,
} from './commands/permission-commands.js';
import {
  applyStandbyDetails,
  decodeStandbyDetails,
  diffStandbyRecords,
  noStandbyDetails,
  standbyKeysEnd,
  standbyKeysStart,
  type StandbyDetails,
} from './commands/standby-details.js';
import {
  topologyKeysEnd,
  diffTopologyRecords,
  decodeTopology,
  topologyKeysStart,
} from './topology/storage-format.js';
import { emptyTopology, type Topology } from './topology/topology.js';

export {
  encodeMetaCommand,
  parseMetaCommand,
  type MetaCommand,
  type MetaResult,
} from './commands/schema.js';

export class MetaMachine implements StateMachine<MetaResult> {
  /** The range of engine keys that holds this state machine's data. */
  readonly range: KeyRange;
  /**
   * The topology as of the last batch written to the engine. Its version is 0 until the cluster is
   * initialized.
   */
  topology: Topology = emptyTopology;
  /** The users, roles and tokens as of the same batch as `topology`. */
  rights: Permissions = emptyPermissions;
  /** The results of verification change without a new topology, so `onTopology` does not report them. */
  checks: CheckResults = noCheckResults;
  /** The details of a standby's applied target, which `onTopology` does not report either. */
  standbyDetails: StandbyDetails = noStandbyDetails;
  /** Called when this replica's leadership status changes. */
  onLeading: (leadership: Leadership) => void = () => undefined;
  /**
   * Called whenever a new topology becomes visible: after a batch is written, at startup, and after
   * a snapshot is installed.
   */
  onTopology: (topology: Topology, rights: Permissions) => void = () => undefined;
  /** The number of client keys, which is always 0 in the metadata group. */
  readonly keys = 0;
  private readonly engine: Engine;
  private readonly keyPrefix: Uint8Array;
  /** The topology that becomes visible once the current batch has been written. */
  private pendingTopology: Topology = emptyTopology;
  private pendingPermissions: Permissions = emptyPermissions;
  private pendingChecks: CheckResults = noCheckResults;
  private pendingStandbyDetails: StandbyDetails = noStandbyDetails;

  constructor(engine: Engine, prefix: Uint8Array) {
    this.engine = engine;
    this.keyPrefix = prefix;
    this.range = stateMachineRange(prefix);
  }

  async load(): Promise<void> {
    this.pendingPermissions = decodePermissions(
      await this.readRecords(permissionKeysStart, permissionKeysEnd),
    );
    this.pendingChecks = decodeCheckResults(await this.readRecords(checkKeysStart, checkKeysEnd));
    this.pendingStandbyDetails = decodeStandbyDetails(
      await this.readRecords(standbyKeysStart, standbyKeysEnd),
    );
    this.pendingTopology = decodeTopology(
      await this.readRecords(topologyKeysStart, topologyKeysEnd),
    );
    this.publishPendingState();
  }

  /** Reads the stored records from `firstKey` up to but excluding `endKey`, in key order. */
  private async readRecords(
    firstKey: string,
    endKey: string,
  ): Promise<(readonly [string, string])[]> {
    const start = this.engineKey(firstKey);
    const nameStart = start.byteLength - firstKey.length;
    const iterator = this.engine.iterate({
      start,
      end: this.engineKey(endKey),
      pageBytesMax: 256 * 1024,
    });
    const records: (readonly [string, string])[] = [];
    try {
      for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
        for (const { key, value } of page)
          records.push([
            Buffer.from(key.subarray(nameStart)).toString('latin1'),
            Buffer.from(value).toString('utf8'),
          ]);
      }
    } finally {
      await iterator.close();
    }
    return records;
  }

  apply(entries: readonly Entry[], batch: EngineBatch): Promise<Applied<MetaResult>> {
    let { topology, rights, checks, standbyDetails } = this;
    const results = entries.map(({ data }): MetaResult => {
      const decoded = decodeMetaCommand(data);
      const application = applyCommand(topology, decoded, rights);
      if (application.result.kind === 'done')
        standbyDetails = applyStandbyDetails(standbyDetails, decoded.command, application.topology);
      ({ topology, rights } = application);
      if (application.result.kind === 'done' && isCheckCommand(decoded.command))
        checks = applyCheckCommand(checks, topology, decoded.command);
      return application.result;
    });
    const records = [
      ...diffPermissionRecords(this.rights, rights),
      ...diffCheckRecords(this.checks, checks),
      ...diffStandbyRecords(this.standbyDetails, standbyDetails),
      ...diffTopologyRecords(this.topology, topology),
    ];
    for (const [name, text] of records) {
      if (text === undefined) batch.delete(this.engineKey(name));
      else batch.put(this.engineKey(name), Buffer.from(text, 'utf8'));
    }
    this.pendingTopology = topology;
    this.pendingPermissions = rights;
    this.pendingChecks = checks;
    this.pendingStandbyDetails = standbyDetails;
    return Promise.resolve({ results, clears: [] });
  }

  onWritten(): void {
    this.publishPendingState();
  }

  isHashRequest(command: Uint8Array): boolean {
    return decodeMetaCommand(command).command.kind === 'hash';
  }

  onLeadership(leadership: Leadership): void {
    this.onLeading(leadership);
  }

  private publishPendingState(): void {
    this.checks = this.pendingChecks;
    this.standbyDetails = this.pendingStandbyDetails;
    if (this.topology === this.pendingTopology) return;
    this.topology = this.pendingTopology;
    this.rights = this.pendingPermissions;
    this.onTopology(this.topology, this.rights);
  }

  private engineKey(name: string): Uint8Array {
    return stateMachineKey(this.keyPrefix, name);
  }
}
