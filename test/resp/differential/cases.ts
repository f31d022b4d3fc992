/**
 * Generates the cases of the differential test from a seed. A case builds a value of one shape, and
 * then runs a few steps, each of which sends several commands along one path.
 *
 * Templates are dealt like cards, from one deck for each path. The cases of a seed end only when every
 * deck has been used up, so each seed sends every template along every path.
 */
import { Random } from '../../../raft/random.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import type { RespVersion } from '../../../src/resp/protocol/reply.js';
import { expandTemplate, pick } from '../support/random-commands.js';
import { drawShapes, drawSmallShape, type Kind, type Shape } from './shapes.js';
import { genericTemplates, templatesByKind } from './templates.js';
import { createVocabulary, otherTags, range } from './words.js';

export const paths = [
  'alone',
  'pipeline',
  'MULTI in one slot',
  'MULTI across slots',
  'script in one slot',
  'script across slots',
] as const;

export type Path = (typeof paths)[number];
export type Argv = readonly string[];
/** The commands of one template. */
export type Operation = readonly Argv[];

export interface Step {
  readonly path: Path;
  readonly operations: readonly Operation[];
  /** If true, a transaction watches its keys, and a script declares them and is called by its hash. */
  readonly declaresKeys: boolean;
}

export interface Case {
  readonly shape: Shape;
  readonly version: RespVersion;
  readonly setup: readonly Argv[];
  readonly steps: readonly Step[];
}

const stepsPerCase = 3;

export function isWrite([name = '']: Argv): boolean {
  return commands.get(name.toLowerCase())?.flags.includes('write') === true;
}

function shuffle<T>(items: readonly T[], random: Random): T[] {
  const left = [...items];
  return items.flatMap(() => left.splice(random.nextInt(left.length), 1));
}

/** Deals its cards in random order, and shuffles them again when none is left. */
class Deck<T> {
  /** True once every card has been dealt. */
  isUsedUp = false;
  private readonly cards: readonly T[];
  private readonly random: Random;
  private left: T[] = [];

  constructor(cards: readonly T[], random: Random) {
    this.cards = cards;
    this.random = random;
  }

  deal(count: number): T[] {
    return range(count).flatMap(() => {
      if (this.left.length === 0) this.left = shuffle(this.cards, this.random);
      if (this.left.length === 1) this.isUsedUp = true;
      return this.left.splice(0, 1);
    });
  }
}

class CaseGenerator {
  private readonly random: Random;
  private readonly decks = new Map<string, Deck<string>>();
  private readonly pathDecks = new Map<Kind, Deck<Path>>();

  constructor(random: Random) {
    this.random = random;
  }

  /** Returns whether a template that applies to this kind has yet to take one of the paths. */
  hasUnusedTemplates(kind: Kind): boolean {
    const decks = paths.flatMap((path) =>
      [kind, 'generic' as const].flatMap((owner) =>
        [false, true].map((writes) => this.findDeck(owner, path, writes)),
      ),
    );
    return decks.some(({ isUsedUp }) => !isUsedUp);
  }

  drawCase(shape: Shape): Case {
    const { random } = this;
    const { setup, inOneSlot, acrossSlots } = createVocabulary(shape, random);
    const pathDeck = this.pathDecks.get(shape.kind) ?? new Deck(paths, random);
    this.pathDecks.set(shape.kind, pathDeck);
    const steps = pathDeck.deal(stepsPerCase).map((path, index): Step => {
      const deal = (owner: Kind | 'generic', writes: boolean, count: number): string[] =>
        this.findDeck(owner, path, writes).deal(count);
      // Jobs that only read have their own code, so half of the first steps have no write.
      const writes = index > 0 || random.nextInt(2) === 0;
      const templates = [
        ...deal(shape.kind, false, writes ? 2 : 5),
        ...(writes
          ? shuffle([...deal(shape.kind, true, 3), ...deal(shape.kind, false, 1)], random)
          : []),
        // Many generic writes destroy the shape, so they come late.
        ...deal('generic', index === stepsPerCase - 1, 1),
      ];
      const isInOneSlot = path.endsWith('in one slot');
      if (!isInOneSlot && path !== 'alone') {
        const command = writes ? pick(['INCR', 'GET'], random) : 'GET';
        const bystander = `${command} {${pick(otherTags, random)}}counter`;
        templates.splice(random.nextInt(2), 0, bystander);
      }
      const words = isInOneSlot ? inOneSlot : acrossSlots;
      const operations = templates.map((template) =>
        template.split(' & ').map((command) => expandTemplate(command, words, random)),
      );
      return { path, operations, declaresKeys: random.nextInt(2) === 0 };
    });
    const version = pick([2, 3] as const, random);
    return { shape, version, setup: setup.map((command) => command.split(' ')), steps };
  }

  private findDeck(owner: Kind | 'generic', path: Path, writes: boolean): Deck<string> {
    const name = `${owner} ${path} ${writes}`;
    const templates = owner === 'generic' ? genericTemplates : templatesByKind[owner];
    const deck =
      this.decks.get(name) ??
      new Deck(
        templates.filter((template) => isWrite(template.split(' ')) === writes),
        this.random,
      );
    this.decks.set(name, deck);
    return deck;
  }
}

export function* generateCases(seed: number): Generator<Case> {
  const random = new Random(seed);
  const generator = new CaseGenerator(random);
  for (const shape of shuffle(drawShapes(random), random)) yield generator.drawCase(shape);
  for (const kind of Object.keys(templatesByKind) as Kind[])
    while (generator.hasUnusedTemplates(kind))
      yield generator.drawCase(drawSmallShape(kind, random));
}
