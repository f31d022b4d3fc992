/**
 * Transfers between accounts that begin empty. Every read of all accounts, and every backup, must add
 * up to 0. Each transfer also increments its teller's counter, which shows that it counts once.
 */
import type { TxnReply } from '../../../proto/messages.js';
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import { decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { createClusterAccess, isBackupRefusal } from '../node/backup-access.js';
import { readValueRecords } from '../node/backups.js';
import type { NodeOperator } from '../node/node-operator.js';
import type { SimRandom } from '../random.js';
import { isOutcomeUnknown, toText, TxnCalls } from './txn-calls.js';
import type { TxnWorld } from './txn-world.js';

export class Teller {
  readonly calls: TxnCalls;
  readonly accounts: readonly string[];
  private readonly world: TxnWorld;
  private readonly random: SimRandom;
  private readonly counterKey: string;
  /** The transfers that were acknowledged, and those that may have taken effect. */
  private readonly transfers = { ok: 0, unknown: 0 };

  constructor(world: TxnWorld, place: number, random: SimRandom) {
    const { tags } = world.sim.plan;
    this.world = world;
    this.random = random;
    this.calls = new TxnCalls(world.sim, place, random.split());
    // The operator pins keys that begin with `d`.
    this.accounts = tags.flatMap((tag) => [`{${tag}}account`, `{${tag}}deposit`]);
    this.counterKey = `{${tags[0]}}transfers${place}`;
  }

  /** Returns whether the transfer was acknowledged. */
  async transfer([from = '', to = ''] = this.random.shuffled(this.accounts)): Promise<boolean> {
    const { random, transfers, counterKey } = this;
    const amount = random.integer(1, 1000);
    const deltas = [[from, -amount] as const, [to, amount] as const, [counterKey, 1] as const];
    const then = deltas.map(([name, delta]) => ({ increment: { key: Buffer.from(name), delta } }));
    try {
      const reply = await this.calls.withSession(from, { then }, async (send) => {
        const first = await send();
        if (random.chance(0.2)) await this.repeat(send, first);
        return first;
      });
      transfers.ok++;
      this.checkCounter(reply.results?.[2]?.increment?.value ?? 0);
      this.world.coverage.count('transfer ok');
      return true;
    } catch (error) {
      if (isOutcomeUnknown(error)) transfers.unknown++;
      return false;
    }
  }

  /** Reads all accounts by Txn or MULTI, and returns whether that has succeeded. */
  async readTotal(): Promise<boolean> {
    const { calls, random } = this;
    const keys = random.shuffled([...this.accounts, this.counterKey]);
    try {
      const values = random.chance(0.5)
        ? (await calls.readKeys(keys)).map(({ text }) => Number(text))
        : ((await calls.multi(keys[0] ?? '', [['MGET', ...keys]]))[0] as unknown[]).map(Number);
      const balances = new Map(keys.map((key, n) => [key, values[n] ?? Number.NaN]));
      this.checkCounter(balances.get(this.counterKey) ?? 0);
      this.checkTotal('a read', (key) => balances.get(key) ?? 0);
      this.world.coverage.count('total read');
      return true;
    } catch (error) {
      isOutcomeUnknown(error);
      return false;
    }
  }

  /** Takes a backup, and returns its records if that has succeeded. */
  async backUp(operator: NodeOperator): Promise<ReadonlyMap<string, Buffer> | undefined> {
    const { sim, coverage } = this.world;
    try {
      const access = createClusterAccess(sim, operator, this.calls, this.random);
      const cut = await takeClusterSnapshot(access);
      const records = await readValueRecords(cut).finally(() => cut.close());
      this.checkTotal('a backup', (key) => {
        const record = records.get(key);
        return record === undefined ? 0 : Number(toText(decodeValue(record).bytes));
      });
      coverage.count('total backed up');
      return records;
    } catch (error) {
      if (!isBackupRefusal(error)) throw error;
      sim.trace.line(`no backup: ${error.message}`);
      return undefined;
    }
  }

  /** Sends an acknowledged transfer again, which must give the same results. */
  private async repeat(send: () => Promise<TxnReply>, first: TxnReply): Promise<void> {
    const describe = ({ results = [] }: TxnReply): string =>
      results.map(({ increment }) => `${increment?.value}@${increment?.revision}`).join(' ');
    const again = await send().catch((error: unknown) => void isOutcomeUnknown(error));
    if (again === undefined) return;
    if (describe(again) !== describe(first))
      throw new Error(`a transfer gave ${describe(first)}, and its retry ${describe(again)}`);
    this.world.coverage.count('transfer repeated');
  }

  private checkCounter(count: number): void {
    const { ok, unknown } = this.transfers;
    if (!(count >= ok && count <= ok + unknown))
      throw new Error(`${this.counterKey} is ${count} after ${ok} ok and ${unknown} unknown`);
  }

  private checkTotal(what: string, getBalance: (key: string) => number): void {
    const balances = this.accounts.map(getBalance);
    if (balances.reduce((sum, balance) => sum + balance) !== 0)
      throw new Error(`${what} shows part of a transfer: ${balances.join(' ')}`);
  }
}
