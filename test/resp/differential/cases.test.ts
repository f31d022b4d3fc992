import { expect } from 'chai';
import { commands } from '../../../src/resp/commands/command-table.js';
import { generateCases, paths } from './cases.js';
import { selectEssentialCases } from './essential-cases.js';
import { findExclusion, pathCommands } from './templates.js';

describe('the cases of the differential test', () => {
  const required = [...commands.values()]
    .filter((command) => findExclusion(command) === undefined)
    .map(({ name }) => name.toUpperCase())
    .filter((name) => !pathCommands.includes(name));

  it('send every command of the command table along every path, unless it is excluded for a reason', () => {
    const steps = [...generateCases(1)].flatMap((each) => each.steps);
    for (const path of paths) {
      const taken = steps.filter((step) => step.path === path);
      const sent = new Set(
        taken.flatMap(({ operations }) => operations.flat().map(([name]) => name)),
      );
      const missing = required.filter((name) => !sent.has(name));
      expect(missing, `commands without a template in templates.ts (${path})`).to.deep.equal([]);
    }
  });

  it('still send every command, and take every path, if only the essential ones run', () => {
    const steps = [...selectEssentialCases([...generateCases(1)])].flatMap((each) => each.steps);
    const sent = steps.flatMap(({ operations }) => operations.flat().map(([name]) => name));
    expect(sent).to.include.members(required);
    expect(steps.map(({ path }) => path)).to.include.members([...paths]);
  });

  it('follow each approximate trim, whose result is left open, with an exact trim of the same key', () => {
    const trims = [1, 2, 3]
      .flatMap((seed) => [...generateCases(seed)])
      .flatMap(({ steps }) => steps.flatMap(({ operations }) => operations))
      .filter(([first]) => first?.includes('~'));
    expect(trims).not.to.have.length(0);
    for (const [approximate = [], exact] of trims)
      expect(exact).to.deep.equal(approximate.map((word) => (word === '~' ? '=' : word)));
  });

  it('depend only on the seed', () => {
    const generateFirst = (seed: number): string => {
      const [first, second, third] = generateCases(seed);
      return JSON.stringify([first, second, third]);
    };
    expect(generateFirst(1)).to.equal(generateFirst(1));
    expect(generateFirst(1)).not.to.equal(generateFirst(2));
  });
});
