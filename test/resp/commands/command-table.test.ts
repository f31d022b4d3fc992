import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { projectRoot } from '../../../scripts/project-root.js';
import { renderRedisCommandsPage } from '../../../scripts/reference/redis-commands-page.js';
import type { CommandContext } from '../../../src/resp/definition/command.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { array, bulk } from '../../../src/resp/protocol/reply.js';

describe('COMMAND LIST', () => {
  const list = (text: string): unknown => {
    const command = commands.get('command');
    if (command?.kind !== 'node') throw new Error('COMMAND is missing');
    const words = text.split(' ').map((word) => Buffer.from(word));
    return command.execute(words, {} as CommandContext);
  };

  it('filters by pattern, and rejects other arguments', () => {
    expect(list('list filterby pattern GETE?')).to.deep.equal(array([bulk('getex')]));
    expect(list('list filterby pattern slowlog|l*')).to.deep.equal(array([bulk('slowlog|len')]));
    expect(list('list filterby aclcat hyperloglog')).to.deep.equal(
      array(['pfadd', 'pfcount', 'pfmerge'].map(bulk)),
    );
    expect(list('list filterby module json')).to.deep.equal(array([]));
    expect(() => list('list filterby other x')).to.throw('ERR syntax error');
  });
});

describe('the Redis command reference', () => {
  it('lists the commands and subcommands that describe one node, and no others', () => {
    const [, section = ''] = renderRedisCommandsPage().split('## Commands that describe one node');
    expect(section).to.match(/^\| MONITOR \| Sending every command/m);
    expect(section).to.include('| CONFIG GET, CONFIG SET | Only `notify-keyspace-events`');
    expect(section).to.include('| MEMORY STATS |');
    expect(section).not.to.match(/CLIENT|PUBSUB|PUBLISH|MEMORY USAGE/);
  });

  it('lists every command', () => {
    const words = new Set(
      readFileSync(join(projectRoot, 'docs/reference/redis-commands.md'), 'utf8').match(
        /\b[A-Z_]+\b/g,
      ),
    );
    const missing = [...commands.keys()].filter((name) => !words.has(name.toUpperCase()));
    expect(missing).to.deep.equal([]);
  });
});
