// Package recovery tests that nothing acknowledged is lost when programs are killed or their servers fail. The tests
// named TestDrill… cause a disaster or an operator's mistake, and then apply its remedy.
package recovery
