package rebalance

// The external tests check the table of strategies.
type StrategyRow = strategyRow

const RuleSlices = ruleSlices

var StrategyOf = strategyOf
