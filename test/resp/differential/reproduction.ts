/** Shrinks a failed case to the commands that its difference needs, and formats them. */
import type { Argv, Case } from './cases.js';
import type { Comparison, Difference } from './comparison.js';

/** Runs a case, and returns a short reproduction for each command whose reply differs. */
export async function findFailures(comparison: Comparison, testCase: Case): Promise<string[]> {
  const differences = await comparison.run(testCase);
  // The first difference of each command is enough, and one wrong value fails many final reads.
  const firsts = new Map(differences.toReversed().map((each) => [classify(each), each]));
  const failures: string[] = [];
  for (const difference of firsts.values())
    failures.unshift(await shrink(comparison, testCase, difference));
  return failures;
}

function classify({ place, argv }: Difference): string {
  return place === 'final contents' ? place : `${place} ${argv[0]}`;
}

/** Leaves out each step and then each operation, as long as the difference remains. */
async function shrink(comparison: Comparison, failed: Case, first: Difference): Promise<string> {
  let [smallest, difference] = [failed, first];
  const tryWithout = async (omitted: readonly unknown[]): Promise<void> => {
    const steps = smallest.steps
      .map((step) => ({
        ...step,
        operations: step.operations.filter((each) => !omitted.includes(each)),
      }))
      .filter(({ operations }) => operations.length > 0);
    const differences = await comparison.run({ ...smallest, steps });
    const same = differences.find((each) => classify(each) === classify(first));
    if (same !== undefined) [smallest, difference] = [{ ...smallest, steps }, same];
  };
  for (const { operations } of failed.steps) await tryWithout(operations);
  for (const operation of smallest.steps.flatMap(({ operations }) => operations))
    await tryWithout([operation]);
  return formatFailure(smallest, difference);
}

function formatFailure({ shape, version, setup, steps }: Case, difference: Difference): string {
  const { place, argv, actual, expected } = difference;
  let at = 0;
  while (actual[at] === expected[at]) at++;
  const excerpt = (text: string): string =>
    `${at > 60 ? '…' : ''}${quote(text.slice(Math.max(0, at - 60), at + 100))} (${text.length} bytes)`;
  const indent = (line: string): string => `    ${line}`;
  return [
    `${formatCommand(argv)} differs (${place}, RESP${version})`,
    `  Quorate: ${excerpt(actual)}`,
    `  Redis:   ${excerpt(expected)}`,
    `  setup, for ${JSON.stringify(shape)}:`,
    ...abbreviate(setup.map(formatCommand), 36).map(indent),
    ...steps.flatMap(({ path, operations, declaresKeys }) => [
      `  ${path}${declaresKeys && path.includes('slot') ? ', with declared keys' : ''}:`,
      ...operations.flat().map(formatCommand).map(indent),
    ]),
  ].join('\n');
}

const quote = (text: string): string =>
  JSON.stringify(text).replace(/[\x7f-\xff]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16)}`);

function formatCommand(argv: Argv): string {
  const format = (word: string): string =>
    /^[!-~]{1,60}$/.test(word) ? word : quote(word.slice(0, 60));
  return abbreviate(argv.map(format), 20).join(' ');
}

function abbreviate(items: readonly string[], lengthMax: number): readonly string[] {
  if (items.length <= lengthMax) return items;
  const omitted = `… ${items.length - lengthMax} more …`;
  return [...items.slice(0, lengthMax / 2), omitted, ...items.slice(-lengthMax / 2)];
}
