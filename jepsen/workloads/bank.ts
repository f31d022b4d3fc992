/**
 * Transfers money between accounts: reads the balances, then writes both if neither has changed. A
 * read fetches all accounts in one transaction.
 */
import type { OperationMessage } from '../../src/client/index.js';
import type { Random } from '../random.js';
import { NotAppliedError } from '../../src/testing/history/recorder.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

export const accountsPerBank = 5;
const initialBalance = 100;
export const totalBalancePerBank = accountsPerBank * initialBalance;

interface Balance {
  readonly name: string;
  readonly amount: number;
  readonly revision: number;
}

type AccountNaming = (bank: string, account: number) => string;
const accountsInOneSlot: AccountNaming = (bank, account) => `{${bank}}account-${account}`;
export const accountsInAnySlots: AccountNaming = (bank, account) => `${bank}/account-${account}`;

export class BankWorkload implements Workload {
  private readonly keyPool: KeyPool;
  /**
   * The banks whose accounts have been created. None of their accounts may be missing afterwards.
   */
  private readonly initializedBanks = new Set<string>();
  private readonly formatAccountKey: AccountNaming;

  constructor(random: Random, activeKeyCount: number, naming: AccountNaming = accountsInOneSlot) {
    this.formatAccountKey = naming;
    this.keyPool = new KeyPool('bank', random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return this.keyPool.used;
  }

  /** Executes and records one random read or transfer. */
  async step(actor: Actor): Promise<void> {
    const key = this.keyPool.pickKey(actor.random);
    if (actor.random.chance(0.35)) {
      await this.readBack(actor, key);
      return;
    }
    const [from = 0, to = 0] = actor.random.shuffled(
      Array.from({ length: accountsPerBank }, (_, n) => n),
    );
    const amount = actor.random.integer(1, 20);
    const value = { from, to, amount };
    await actor.record({ op: 'transfer', key, value }, () => this.transfer(actor, key, value));
  }

  /** Reads all balances and records the read in the history. Returns false if it failed. */
  async readBack(actor: Actor, key: string): Promise<boolean> {
    const seen = await actor.record({ op: 'scan', key }, async () => {
      const balances = await this.readBalances(actor, key);
      return Object.fromEntries(balances.map(({ name, amount }) => [name, amount]));
    });
    return seen !== undefined;
  }

  private async transfer(
    actor: Actor,
    key: string,
    { from, to, amount }: { readonly from: number; readonly to: number; readonly amount: number },
  ): Promise<boolean> {
    const balances = await this.readBalances(actor, key).catch((error: unknown) => {
      throw new NotAppliedError(`could not look: ${String(error)}`);
    });
    const giver = balances.find(({ name }) => name === this.formatAccountKey(key, from));
    const taker = balances.find(({ name }) => name === this.formatAccountKey(key, to));
    if (giver === undefined || taker === undefined)
      throw new NotAppliedError('an account is missing');
    if (giver.amount < amount) throw new NotAppliedError('not enough money');
    const { succeeded } = await actor.kv.txn({
      compare: [giver, taker].map(({ name, revision }) => ({ key: encodeUtf8(name), revision })),
      then: [
        buildPutOperation(giver.name, giver.amount - amount),
        buildPutOperation(taker.name, taker.amount + amount),
      ],
    });
    return succeeded;
  }

  /** Reads all accounts of a bank atomically, and creates them first if necessary. */
  private async readBalances({ kv }: Actor, key: string): Promise<readonly Balance[]> {
    const names = Array.from({ length: accountsPerBank }, (_, n) => this.formatAccountKey(key, n));
    const gets = names.map((name): OperationMessage => ({ get: { key: encodeUtf8(name) } }));
    if (!this.initializedBanks.has(key)) {
      await kv.txn({
        compare: names.slice(0, 1).map((name) => ({ key: encodeUtf8(name), exists: false })),
        then: names.map((name) => buildPutOperation(name, initialBalance)),
      });
      this.initializedBanks.add(key);
    }
    const { results = [] } = await kv.txn({ then: gets });
    return results.flatMap(({ get }, n) => {
      const found = get?.kv;
      const name = names[n] ?? '';
      if (!found) return [];
      return [{ name, amount: Number(decodeUtf8(found.value)), revision: found.revision }];
    });
  }
}

function buildPutOperation(name: string, amount: number): OperationMessage {
  return { put: { key: encodeUtf8(name), value: encodeUtf8(String(amount)) } };
}
