// @ts-check
'use strict';
const assert = require('node:assert/strict');
const test = require('node:test');
const { valid, invalid } = require('../../testdata/urls.json');
const { parseUrl } = require('../src/url');

for (const { url, ...want } of valid) test(url, () => assert.deepEqual(parseUrl(url), want));
for (const { url, why, says = '' } of invalid) {
  test(`${why}: ${url}`, () => assert.throws(() => parseUrl(url), new RegExp(`^TypeError: invalid qserver URL(?!.*s3cret).*${says}`)));
}
