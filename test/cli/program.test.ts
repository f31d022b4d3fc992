import { expect } from 'chai';
import type { Command } from 'commander';
import { loadFullProgram, loadProgramFor } from '../../src/cli/program.js';

const listLoaded = ({ commands }: Command): string[] =>
  commands
    .filter((command) => command.options.length + command.commands.length > 0)
    .map((command) => command.name());

describe('the command tree', function () {
  this.timeout(30_000);

  it('loads only the command that the arguments name', async () => {
    expect(listLoaded(await loadProgramFor(['--help']))).to.deep.equal([]);
    expect(listLoaded(await loadProgramFor(['get', 'backup']))).to.deep.equal(['get']);
    expect(listLoaded(await loadProgramFor(['help', 'kv']))).to.deep.equal(['kv']);
  });

  it('lists each command under the name that its module defines', async () => {
    const listNames = ({ commands }: Command): string[] => commands.map((each) => each.name());
    expect(listNames(await loadFullProgram())).to.deep.equal(listNames(await loadProgramFor([])));
  });
});
