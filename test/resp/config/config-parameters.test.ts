import { expect } from 'chai';
import { Glob } from '../../../src/resp/protocol/glob.js';
import { ConfigParameters } from '../../../src/resp/config/config-parameters.js';

describe('Redis CONFIG parameters', () => {
  const find = (parameters: ConfigParameters, ...patterns: string[]) =>
    Object.fromEntries(parameters.find(patterns.map((each) => new Glob(Buffer.from(each)))));

  it('are found by pattern and by legacy alias', () => {
    const parameters = new ConfigParameters();
    expect(find(parameters, 'zset-max-*-value', 'save', 'none')).to.deep.equal({
      'zset-max-listpack-value': '64',
      'zset-max-ziplist-value': '64',
      save: '',
    });
  });

  it('can be set by name or alias', () => {
    const parameters = new ConfigParameters();
    expect(parameters.set([['List-Max-Ziplist-Size', '-5']])).to.equal(undefined);
    expect(find(parameters, 'list-max-listpack-size')).to.deep.equal({
      'list-max-listpack-size': '-5',
    });
  });

  it('all stay unchanged if CONFIG SET rejects one of several, with the same error as in Redis', () => {
    const failed = (name: string, why: string): string =>
      `ERR CONFIG SET failed (possibly related to argument '${name}') - ${why}`;
    const parameters = new ConfigParameters();
    for (const [name, value, problem] of [
      ['foo', '1', "ERR Unknown option or number of arguments for CONFIG SET - 'foo'"],
      ['maxmemory', '1', failed('maxmemory', "can't set immutable config")],
      [
        'hash-max-ziplist-value',
        'x',
        failed('hash-max-ziplist-value', "argument couldn't be parsed into an integer"),
      ],
      [
        'set-max-intset-entries',
        '-1',
        failed(
          'set-max-intset-entries',
          'argument must be between 0 and 9223372036854775807 inclusive',
        ),
      ],
    ] as const) {
      expect(
        parameters.set([
          ['list-compress-depth', '2'],
          [name, value],
        ]),
      ).to.equal(problem);
      expect(find(parameters, 'list-compress-depth')).to.deep.equal({ 'list-compress-depth': '0' });
    }
    // Setting a parameter to its current value is allowed.
    expect(parameters.set([['maxmemory', '0']])).to.equal(undefined);
  });
});
