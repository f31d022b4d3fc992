import { expect } from 'chai';
import { describeOption, optionNames } from '../../src/config/config.js';

describe('the help of a server option', () => {
  it('shows the description, the default and the environment variable of every option', () => {
    for (const name of optionNames)
      expect(describeOption(name), name).to.match(
        /^\S+ .{10,}(\(default: .+\)|\(required.*\)) \[QUORATE_\w+\]$/,
      );
    expect(describeOption('tickMs')).to.equal(
      'length of a Raft tick, in milliseconds (default: 25) [QUORATE_TICK_MS]',
    );
    expect(describeOption('peerAddress')).to.include('(default: 127.0.0.1:7401)');
    expect(describeOption('leases')).to.include('(default: false)');
  });

  it('names the unit of every size and duration option', () => {
    const units = { Ms: /milliseconds|\bms\b/, Mib: /MiB/, Bytes: /bytes/, Percent: /percent/ };
    for (const [suffix, unit] of Object.entries(units))
      for (const name of optionNames.filter((each) => each.includes(suffix)))
        expect(describeOption(name), name).to.match(unit);
  });
});
