AllCops:
  TargetRubyVersion: 3.0
  NewCops: disable
  SuggestExtensions: false

Layout/LineLength:
  Max: 120

Metrics:
  Enabled: false

# A handler may return a BasicObject, which has no is_a?.
Style/CaseEquality:
  AllowOnConstant: true

Style/StringLiterals:
  EnforcedStyle: double_quotes

Style/StringLiteralsInInterpolation:
  EnforcedStyle: double_quotes
