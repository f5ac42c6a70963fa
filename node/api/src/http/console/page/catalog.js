// The faults of `tristream_faults`. The test `manual` generates this list.

// begin generated
// end generated
