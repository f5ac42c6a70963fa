// Counts the work of the block device that holds the nodes' data, including that of other processes.
package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

const (
	sectorBytes = 512
	// The columns of a device's statistics that count operations. Two columns later come their sectors.
	readsColumn  = 0
	writesColumn = 4
)

// diskWork runs work, which returns a number of records, and reports the device's operations of one column.
// The report is nil if the file system has no block device.
func diskWork(column int, work func() float64) (float64, object) {
	before := diskStatistics()
	records := work()
	after := diskStatistics()
	if before == nil || after == nil {
		return records, nil
	}

	growth := func(column int) float64 {
		return must(strconv.ParseFloat(after[column], 64)) - must(strconv.ParseFloat(before[column], 64))
	}
	bytesPerByte := growth(column+2) * sectorBytes / (records * float64(*recordBytes))
	return records, object{"operations": growth(column), "bytes_per_byte": bytesPerByte}
}

func diskStatistics() []string {
	device, err := exec.Command("findmnt", "--noheadings", "--first-only", "--output=MAJ:MIN", "--target", *dataDir).Output()
	if err != nil {
		return nil
	}
	line, err := os.ReadFile(filepath.Join("/sys/dev/block", strings.TrimSpace(string(device)), "stat"))
	if err != nil {
		return nil
	}
	return strings.Fields(string(line))
}
