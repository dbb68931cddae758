package publichttp_test

import (
	"context"
	"log"
	"net/http"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/publichttp"
)

func ExampleNewClient() {
	client := publichttp.NewClient()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://customer.example/hook", strings.NewReader("{}"))
	if err != nil {
		log.Print(err)
		return
	}
	response, err := client.Do(request)
	if err != nil {
		log.Print(err)
		return
	}
	defer response.Body.Close()
	log.Print(response.Status)
}
