package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"sync"

	"gorm.io/gorm"
)

// A Wish is a row of the table wishes.
type Wish struct {
	ID     int64
	UserID string `gorm:"index"`
	Name   string
}

// migrate creates the table. The advisory lock lets replicas start together.
func migrate(orm *gorm.DB) error {
	if orm.Migrator().HasTable(&Wish{}) {
		return nil
	}
	return orm.Transaction(func(tx *gorm.DB) error {
		if err := tx.Exec("SELECT pg_advisory_xact_lock(1)").Error; err != nil {
			return err
		}
		return tx.AutoMigrate(&Wish{})
	})
}

// A transactor runs work in a transaction.
type transactor func(ctx context.Context, work func(*gorm.DB) error) error

// A wishlist is the cache of one user's wishes.
type wishlist struct {
	user        string
	transaction transactor

	mu     sync.Mutex
	wishes []Wish
}

// load reads a user's wishes, and returns the router for that user's requests.
func load(orm *gorm.DB, user string, transaction transactor) (http.Handler, error) {
	l := &wishlist{user: user, transaction: transaction}
	if err := orm.Where("user_id = ?", user).Order("id").Find(&l.wishes).Error; err != nil {
		return nil, err
	}
	router := http.NewServeMux()
	router.HandleFunc("POST /{user}/{wish}", l.add)
	router.HandleFunc("GET /{user}", l.list)
	return router, nil
}

func (l *wishlist) add(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wish := Wish{UserID: l.user, Name: url.PathEscape(r.PathValue("wish"))}
	err := l.transaction(r.Context(), func(tx *gorm.DB) error { return tx.Create(&wish).Error })
	if err != nil {
		log.Print(err)
		http.Error(w, "cannot store the wish", http.StatusInternalServerError)
		return
	}
	l.wishes = append(l.wishes, wish)
}

func (l *wishlist) list(w http.ResponseWriter, _ *http.Request) {
	l.mu.Lock()
	wishes := l.wishes
	l.mu.Unlock()
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	for _, wish := range wishes {
		fmt.Fprintln(w, wish.Name)
	}
}
