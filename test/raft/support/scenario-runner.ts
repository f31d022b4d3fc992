/**
 * Runs the commands of a scenario file, and returns the same file with the actual output.
 *
 * A file consists of blocks separated by blank lines. A block has commands, a line `----`, and the
 * expected output. Lines that start with `#` are comments, and the first one is the test title. A
 * block of only comments has no `----`.
 */
import { ScenarioGroup } from './scenario-group.js';
import { runCommand } from './scenario-commands.js';

const separator = '----';
/** The number of recent events shown when an invariant is violated. */
const linesOnFailure = 12;

interface Block {
  readonly commands: readonly string[];
  readonly isRemark: boolean;
}

function blocksOf(text: string): readonly Block[] {
  return text
    .trim()
    .split(/\n\s*\n/)
    .map((block) => {
      const lines = block.split('\n').map((line) => line.trimEnd());
      const end = lines.indexOf(separator);
      const commands = end < 0 ? lines : lines.slice(0, end);
      return { commands, isRemark: commands.every((line) => line.startsWith('#')) };
    });
}

/** Returns the title of a scenario: its first line, which must be a comment with one sentence. */
export function intentOf(text: string): string {
  const intent = /^# (.+[.?])$/m.exec(text.split('\n', 1)[0] ?? '')?.[1];
  if (intent === undefined) throw new Error('the first line must be "# " and one sentence');
  return intent;
}

/** Runs a scenario. Throws for a violated invariant or an invalid command. */
export function runScenario(text: string): string {
  const group = new ScenarioGroup();
  const blocks = blocksOf(text).map(({ commands, isRemark }) => {
    if (isRemark) return commands.join('\n');
    return [...commands, separator, ...runBlock(group, commands)].join('\n');
  });
  return `${blocks.join('\n\n')}\n`;
}

function runBlock(group: ScenarioGroup, commands: readonly string[]): readonly string[] {
  for (const command of commands) {
    if (command.startsWith('#')) continue;
    try {
      runCommand(group, command);
    } catch (error) {
      const soFar = group.takeLines().slice(-linesOnFailure).join('\n');
      throw new Error(`${command}: ${String(error)}\nafter\n${soFar}`, { cause: error });
    }
  }
  const lines = group.takeLines();
  return lines.length === 0 ? ['ok'] : lines;
}
