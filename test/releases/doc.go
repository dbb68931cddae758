// Package releases tests deploying and changing an application, with real programs: the first start, upgrades and
// rollbacks under load, and bulk jobs. Package upgrade tests upgrades of Rocketcycle itself.
package releases
