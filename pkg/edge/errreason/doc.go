// Package errreason defines the reasons that an edge reports in google.rpc.ErrorInfo. They
// distinguish errors that have the same code.
//
//	for _, detail := range status.Convert(err).Details() {
//		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Reason == errreason.Overloaded {
//			// Nothing was done, so the request can be sent again.
//		}
//	}
//
// Package errcode defines the codes, and package errdetail the keys of the ErrorInfo's metadata.
package errreason
