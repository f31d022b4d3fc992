import { expect } from 'chai';
import type {
  PromoteStandbyRequest,
  StandbyDetailsReply,
  UpdateStandbyRequest,
} from '../../proto/messages.js';
import { EntryKind, groupId, replicaId } from '../../raft/index.js';
import { createStandbyHandlers } from '../../src/api/services/standby-service.js';
import { emptyPermissions } from '../../src/auth/permissions.js';
import { requiredCommandVersion } from '../../src/meta/commands/schema.js';
import {
  encodeMetaCommand,
  MetaMachine,
  parseMetaCommand,
  type MetaCommand,
} from '../../src/meta/meta-machine.js';
import { rpc } from '../../src/wire/rpc.js';
import { standbyDetailsBytesMax, standbyPayloadBytesMax } from '../../src/wire/standby-details.js';
import { MemoryEngine, replicaPrefix } from '../../storage/index.js';
import { hashReplica } from '../support/replica-hash.js';
import { firstNodes, initOf } from './clusters.js';

const prefix = replicaPrefix(groupId(0), replicaId(1));
const next = { id: 0, point: 1, basePoint: 1, backup: 'first', takenMs: 10, hash: 'a' };

/** The real codecs, handlers and state machine. The machine restarts after every command. */
class Standby {
  readonly engine = new MemoryEngine();
  machine = new MetaMachine(this.engine, prefix);
  topology = this.machine.topology;
  private readonly handlers = createStandbyHandlers(this, {
    submitJsonCommand: async (text) => {
      const command = parseMetaCommand(JSON.parse(text), 5000);
      expect(requiredCommandVersion(command)).to.be.at.most(this.topology.level);
      await this.apply(command);
      return { version: this.topology.version, changed: true, issued: '{}' };
    },
    readStandbyDetails: () => Promise.resolve(this.machine.standbyDetails),
  });

  /** Creates a standby that is copying target 1. */
  static async create(): Promise<Standby> {
    const standby = new Standby();
    await standby.apply(initOf(firstNodes(3), { standbyOf: 'prod/1', level: 8 }));
    await standby.update({ targetId: 0, next });
    return standby;
  }

  async apply(command: MetaCommand): Promise<void> {
    const { machine, engine } = this;
    const batch = engine.batch();
    const entry = { index: 1, term: 1, kind: EntryKind.command, data: encodeMetaCommand(command) };
    await machine.apply([entry], batch);
    await engine.write(batch, { sync: false });
    machine.onWritten();
    this.machine = new MetaMachine(engine, prefix);
    await this.machine.load();
    expect(this.machine.standbyDetails).to.eql(machine.standbyDetails);
    this.topology = this.machine.topology;
  }

  async update(request: UpdateStandbyRequest): Promise<void> {
    const codec = rpc.updateStandby.request;
    await this.handlers.updateStandby(codec.decode(codec.encode(request)), false);
  }

  /** Completes a target, and chooses the next one. */
  complete(targetId: number, fields: Partial<UpdateStandbyRequest> = {}): Promise<void> {
    return this.update({ targetId, completed: true, next, ...fields });
  }

  async promote(request: PromoteStandbyRequest): Promise<void> {
    const codec = rpc.promoteStandby.request;
    await this.handlers.promoteStandby(codec.decode(codec.encode(request)), false);
  }

  async read(): Promise<StandbyDetailsReply> {
    return this.handlers.getStandbyDetails({}, false);
  }
}

describe("a standby's limit and details", () => {
  it('D770: a limit holds every sender that does not name it', async () => {
    const standby = await Standby.create();
    await standby.update({ targetId: 9, newLimit: 'point 4' });
    expect(standby.topology.standby).not.to.have.property('limit');
    await standby.update({ targetId: 1, newLimit: 'point 5', next });
    await standby.complete(1);
    await standby.complete(1, { limit: 'point 4' });
    expect(standby.topology.standby).to.nested.include({ 'target.id': 1, 'applied.id': 1 });
    await standby.complete(1, { limit: 'point 5' });
    await standby.complete(2, { newLimit: '', limit: 'point 5' });
    expect(standby.topology.standby?.target?.id).to.equal(2);
    await standby.complete(2, { limit: '' });
    expect(standby.topology.standby?.target?.id).to.equal(3);
  });

  it('a promotion removes the limit, records its kind, and leaves the details', async () => {
    const standby = await Standby.create();
    await standby.complete(1, { newLimit: 'point 1', details: '1' });
    await standby.promote({ targetId: 1, finished: false, isPlanned: true, isDataOnly: true });
    expect(standby.topology.standby).not.to.have.any.keys('limit', 'isDataOnly');
    await standby.promote({ targetId: 1, finished: true, isDataOnly: true });
    await standby.promote({ targetId: 1, finished: true });
    await standby.promote({ targetId: 2, finished: true, isDataOnly: false });
    expect(standby.topology.standby).to.include({ isPlanned: true, isDataOnly: true });
    await standby.promote({ targetId: 1, finished: true, isDataOnly: false });
    expect(standby.topology.standby).not.to.have.property('isDataOnly');
    await standby.complete(1, { details: '2', configuration: '2' });
    expect(await standby.read()).to.eql({ targetId: 1, details: '1' });
  });

  it('D771: the details are hashed and recovered, but are no part of the topology or the permissions', async () => {
    const standby = await Standby.create();
    await standby.complete(1);
    const { topology, engine, machine } = standby;
    const hash = await hashReplica(engine, machine.range);
    await standby.complete(1, { details: '1', configuration: '"secret"' });
    expect([standby.topology, standby.machine.rights]).to.eql([topology, emptyPermissions]);
    expect(await hashReplica(engine, machine.range)).not.to.eql(hash);
    const members = [...topology.metadata];
    await standby.apply({ kind: 'recoverGroup', group: 0, generation: 1, members });
    expect(await standby.read()).to.eql({ targetId: 1, details: '1', configuration: '"secret"' });
  });

  it('D772: a configuration never outlives its target', async () => {
    const standby = await Standby.create();
    await standby.complete(1, { details: '1', configuration: 'null' });
    await standby.complete(2, { details: '2', configuration: 'null' });
    await standby.complete(2, { details: 'late', configuration: 'late' });
    await standby.complete(9, { details: 'wrong', configuration: 'wrong' });
    await standby.complete(3);
    expect(await standby.read()).to.eql({ targetId: 2, details: '2', configuration: 'null' });
    await standby.complete(4, { details: '4' });
    expect(await standby.read()).to.eql({ targetId: 4, details: '4' });
    await standby.complete(4, { details: '4', configuration: '{}' });
    expect(await standby.read()).to.eql({ targetId: 4, details: '4', configuration: '{}' });
    await standby.complete(5);
    await standby.complete(5, { details: '5' });
    expect(await standby.read()).to.eql({ targetId: 5, details: '5' });
  });

  it('what is too large is left out, and the target is completed', async () => {
    const standby = await Standby.create();
    await standby.complete(1, { details: '1', configuration: '{}' });
    const configuration = '"'.repeat(standbyPayloadBytesMax / 2);
    await standby.complete(2, { details: '2', configuration });
    await standby.complete(3, { details: '3'.repeat(standbyDetailsBytesMax + 1) });
    expect(await standby.read()).to.eql({ targetId: 2, details: '2' });
    expect(standby.topology.standby?.applied?.id).to.equal(3);
  });
});
