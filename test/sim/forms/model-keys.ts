/**
 * Binds the model of a type to some keys, and adds the commands that treat a value as a whole. A *state*
 * holds the values of all keys after some sequence of commands.
 */
import type { RedisValue } from '../../support/redis-client.js';
import type { Draws } from './draws.js';
import { farExpiryMs } from './hash-models.js';
import { key as placeholder, type ModelCommand, type TypeModel } from './type-model.js';

export class ModelState {
  /** The number of jobs that have begun to run on this state. */
  position = 0;
  /** The keys that got a new value as a whole, which has a new collection id, and the positions of their jobs. */
  readonly creations: { readonly key: string; readonly position: number }[] = [];

  countCreation(key: string): void {
    this.creations.push({ key, position: this.position });
  }
}

export interface Step {
  readonly key: string;
  readonly argv: readonly string[];
  /** Changes the state in place, and returns the reply. */
  readonly run: (state: ModelState) => RedisValue;
  readonly normalize?: ModelCommand<unknown>['normalize'] | undefined;
}

/** A key of any type. */
export type AnyModelKey = Pick<
  ModelKey<unknown>,
  'name' | 'drawWrite' | 'drawRead' | 'readAll' | 'convertDump'
>;

export class ModelKey<V> {
  readonly name: string;
  private readonly model: TypeModel<V>;
  private readonly values = new WeakMap<ModelState, V>();
  /** The key of the same type to which this one is renamed and copied. */
  private twin: ModelKey<V> = this;

  constructor(model: TypeModel<V>, name: string) {
    this.model = model;
    this.name = name;
  }

  static createTwins<V>(model: TypeModel<V>, names: readonly [string, string]): AnyModelKey[] {
    const [one, other] = [new ModelKey(model, names[0]), new ModelKey(model, names[1])];
    [one.twin, other.twin] = [other, one];
    return [one, other];
  }

  bind({ words, run, normalize }: ModelCommand<V>): Step {
    const { name, model } = this;
    return {
      key: name,
      argv: words.map((word) => (word === placeholder ? name : String(word))),
      normalize,
      run: (state) => {
        const value = this.getValue(state);
        const existed = model.exists(value);
        const reply = run(value);
        if (!existed && model.exists(value)) state.countCreation(name);
        return reply;
      },
    };
  }

  drawWrite(draws: Draws, likely: ModelState): readonly Step[] {
    if (draws.random.chance(0.08)) return [this.drawWholeWrite(draws)];
    return this.model.drawWrite(draws, this.getValue(likely)).map((each) => this.bind(each));
  }

  drawRead(draws: Draws, likely: ModelState): Step {
    return this.bind(this.model.drawRead(draws, this.getValue(likely)));
  }

  readAll(): readonly Step[] {
    return this.model.readAll.map((each) => this.bind(each));
  }

  convertDump(strings: readonly string[]): RedisValue[] {
    return this.model.convertDump(strings);
  }

  private drawWholeWrite(draws: Draws): Step {
    const { name: key, twin, model } = this;
    const copy = (state: ModelState): boolean => {
      if (!model.exists(this.getValue(state))) return false;
      twin.values.set(state, structuredClone(this.getValue(state)));
      state.countCreation(twin.name);
      return true;
    };
    const remove = (state: ModelState): boolean =>
      model.exists(this.getValue(state)) && this.values.delete(state);
    return draws.oneOf<Step>(
      () => ({ key, argv: ['DEL', key], run: (state) => Number(remove(state)) }),
      () => ({
        key,
        argv: ['COPY', key, twin.name, 'REPLACE'],
        run: (state) => Number(copy(state)),
      }),
      () => ({
        key,
        argv: ['RENAME', key, twin.name],
        run: (state) => (copy(state) && remove(state) ? 'OK' : '-ERR'),
      }),
      () =>
        this.bind({
          words: ['PEXPIRE', key, farExpiryMs],
          run: (value) => Number(model.exists(value)),
        }),
    );
  }

  private getValue(state: ModelState): V {
    const value = this.values.get(state) ?? this.model.create();
    this.values.set(state, value);
    return value;
  }
}
