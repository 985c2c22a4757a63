// Command crawl stands for a user's program in workers.yaml. Its work is to print the time.
package main

import (
	"fmt"
	"os"
	"time"
)

func main() {
	if os.Getenv("CRAWL_BUILD") == "broken" {
		os.Exit(1)
	}
	for ; ; time.Sleep(200 * time.Millisecond) {
		fmt.Println("work", os.Getenv("MUSTER_PARTITION"), os.Getenv("MUSTER_FENCE"), os.Getenv("POD_NAME"), time.Now().UnixMilli())
	}
}
